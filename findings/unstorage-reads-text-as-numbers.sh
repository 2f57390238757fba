#!/usr/bin/env bash
# unstorage 1.17.6 (JavaScript): a stored numeric string is returned as a number, sometimes with a different value
#
# Guess:   A string that was stored is returned as the same string.
# Instead: setItem keeps a string as it is, without quotes, and getItem reads whatever could be JSON as JSON.
# Matters: Most versions, order numbers and commit hashes pass a test, and a few come back changed. Store an object with
#          the string in it.
. "$(dirname "$0")/lib/run.sh"
npm_packages unstorage@1.17.6

node --input-type=module - >seen <<'JS'
import { createStorage } from "unstorage";

const storage = createStorage();
const show = async (what, text) => {
  await storage.setItem(what, text);
  console.log(what, text, "->", await storage.getItem(what));
};
await show("version", "1.9.2");
await show("version", "1.10");
await show("order", "9007199254740993");
await show("commit", "52f1093");
await show("commit", "52e1093");
JS
expect_lines seen <<'END'
version 1.9.2 -> 1.9.2
version 1.10 -> 1.1
order 9007199254740993 -> 9007199254740992
commit 52f1093 -> 52f1093
commit 52e1093 -> Infinity
END
