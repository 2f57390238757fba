#!/usr/bin/env bash
# crdts 0.2.0 (JavaScript): a set with two elements reports size 0 and iterates as empty
#
# Guess:   Its sets extend JavaScript's Set, so what reads a Set reads them: size, for, forEach and the spread.
# Instead: They keep their elements elsewhere. Only add, has, values and the package's own methods look there; all that
#          they inherit works on an empty Set, and delete and clear do nothing.
# Matters: A loop that sends, stores or checks each element is silently skipped. Use values() or toArray(), and
#          remove().
. "$(dirname "$0")/lib/run.sh"
npm_packages crdts@0.2.0

node --input-type=module - >seen <<'JS'
import { ORSet } from "crdts";

const members = new ORSet();
members.add("anna", 1);
members.add("ben", 2);
console.log("a Set:", members instanceof Set, "- has anna:", members.has("anna"), "- toArray:", members.toArray());
console.log("size:", members.size, "- spread:", [...members], "- copy:", new Set(members));
members.delete("ben");
console.log("after delete:", members.toArray());
JS
expect_lines seen <<'END'
a Set: true - has anna: true - toArray: [ 'anna', 'ben' ]
size: 0 - spread: [] - copy: Set(0) {}
after delete: [ 'anna', 'ben' ]
END
