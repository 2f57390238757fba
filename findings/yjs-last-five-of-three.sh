#!/usr/bin/env bash
# yjs 13.6.33 (JavaScript): slicing the last five items of a three-item array returns five items, two of them undefined
#
# Guess:   slice(-5) of a shared list gives its last five items, or all of them if there are fewer, as an Array's does.
# Instead: It counts back past the beginning of the list and returns an undefined for each place it finds there.
# Matters: "Show the last 50" is wrong as long as a conversation is short, and right in every test with a long one. Use
#          toArray().slice(-50). Packages that build on Yjs, such as @syncedstore/core, pass this on.
. "$(dirname "$0")/lib/run.sh"
npm_packages yjs@13.6.33

node - >seen <<'JS'
const Y = require("yjs");

const messages = new Y.Doc().getArray("messages");
messages.push(["hello", "how are you?", "fine"]);
console.log("the last two: ", messages.slice(-2));
console.log("the last five:", messages.slice(-5));
console.log("of an Array:  ", messages.toArray().slice(-5));
JS
expect_lines seen <<'END'
the last two:  [ 'how are you?', 'fine' ]
the last five: [ undefined, undefined, 'hello', 'how are you?', 'fine' ]
of an Array:   [ 'hello', 'how are you?', 'fine' ]
END
