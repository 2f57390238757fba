#!/usr/bin/env bash
# @syncedstore/core 0.6.0 (JavaScript): splice() returns all remaining items, but removes only one
#
# Guess:   splice(1) takes everything from the second item on out of a shared list and returns it, as an Array's does.
# Instead: It returns all of that, and takes out a single item.
# Matters: Whatever is moved or archived so is doubled, on every device. splice(1, list.length - 1) does it right.
. "$(dirname "$0")/lib/run.sh"
npm_packages @syncedstore/core@0.6.0 yjs@13.6.33

node - >seen <<'JS'
const { syncedStore } = require("@syncedstore/core");

const move = (from, to) => to.push(...from.splice(1));
const tasks = ["cook", "wash", "dry", "iron"];
const shared = syncedStore({ today: [], tomorrow: [] });
shared.today.push(...tasks);
for (const [label, { today, tomorrow }] of [["arrays:", { today: [...tasks], tomorrow: [] }], ["shared:", shared]]) {
  move(today, tomorrow);
  console.log(label, "today", JSON.stringify(today), "tomorrow", JSON.stringify(tomorrow));
}
JS
expect_lines seen <<'END'
arrays: today ["cook"] tomorrow ["wash","dry","iron"]
shared: today ["cook","dry","iron"] tomorrow ["wash","dry","iron"]
END
