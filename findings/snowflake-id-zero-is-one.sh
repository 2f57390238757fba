#!/usr/bin/env bash
# snowflake-id 1.1.0 (JavaScript): machine id 0 is treated as 1, so two servers generate the same identifiers
#
# Guess:   Identifiers differ if each server has a number, mid, of its own.
# Instead: The number 0 counts as not given, and then it is 1.
# Matters: Instances are mostly counted from 0. Now and then two orders of the same millisecond have one identifier, and
#          one replaces the other. Count from 1, and up to 1022, as 1023 becomes 0.
. "$(dirname "$0")/lib/run.sh"
npm_packages snowflake-id@1.1.0

node - >seen <<'JS'
const Snowflake = require("snowflake-id").default;

Date.now = () => Date.UTC(2026, 0, 1);
for (const mid of [0, 1, 2, 3]) console.log(`order of server ${mid}:`, new Snowflake({ mid }).generate());
JS
expect_lines seen <<'END'
order of server 0: 7412281402982404096
order of server 1: 7412281402982404096
order of server 2: 7412281402982408192
order of server 3: 7412281402982412288
END
