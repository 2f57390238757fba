#!/usr/bin/env bash
# node-persist 4.0.4 (JavaScript): a write that arrives during another write to the same key is dropped, but reports success
#
# Guess:   Once a call of setItem() has succeeded, its value is in the file, or one that was set later.
# Instead: Values wait in line for their file. Once one is written, all others in the line count as older: they are
#          dropped, and their calls succeed. But what came while that one was being written is newer.
# Matters: A counter or setting that changes twice in quick succession is the old one after a restart. Wait for each
#          call before the next.
. "$(dirname "$0")/lib/run.sh"
npm_packages node-persist@4.0.4

node - >seen <<'JS'
const storage = require("node-persist");

(async () => {
  await storage.init({ dir: "stored" });
  const first = storage.setItem("visitors", 1);
  await new Promise(setImmediate); // the file is now being written
  const second = storage.setItem("visitors", 2);
  await Promise.all([first, second]);
  console.log("1 and 2 saved, there is", await storage.getItem("visitors"));

  await storage.setItem("visitors", 3);
  await storage.setItem("visitors", 4);
  console.log("3 saved, then 4, there is", await storage.getItem("visitors"));
})();
JS
expect_lines seen <<'END'
1 and 2 saved, there is 1
3 saved, then 4, there is 4
END
