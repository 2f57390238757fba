#!/usr/bin/env bash
# unstorage 1.17.6 (JavaScript): keys are truncated at the first question mark, so different keys collide
#
# Guess:   Different strings are different keys, so an address is a good key for the answer from there.
# Instead: Of a key only what stands before the first question mark counts.
# Matters: Whoever keeps answers by address: all searches share one item, and so do all pages of a list. Use a hash of
#          the address as the key.
. "$(dirname "$0")/lib/run.sh"
npm_packages unstorage@1.17.6

node --input-type=module - >seen <<'JS'
import { createStorage } from "unstorage";

const answers = createStorage();
await answers.setItem("/weather?city=oslo", "snow");
await answers.setItem("/weather?city=rome", "sun");
for (const city of ["oslo", "rome", "lima"]) console.log(city, await answers.getItem(`/weather?city=${city}`));
console.log("keys:", ...(await answers.getKeys()));
JS
expect_lines seen <<'END'
oslo sun
rome sun
lima sun
keys: weather
END
