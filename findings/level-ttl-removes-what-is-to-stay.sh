#!/usr/bin/env bash
# level-ttl 3.1.1 (JavaScript): a put without a TTL keeps the previous TTL, so the new value expires
#
# Guess:   A value lives as long as the put() says that stored it, and for good if that names no time.
# Instead: A put() without a time leaves the time of the one before in force. When that is over, the key is removed,
#          with whatever value it has by then.
# Matters: What was temporary first and was then made permanent is lost later on. Delete the key before it is stored for
#          good: that removes the time as well.
. "$(dirname "$0")/lib/run.sh"
npm_packages level-ttl@3.1.1 level-mem@6.0.1

node - >seen <<'JS'
const { promisify } = require("util");
const db = require("level-ttl")(require("level-mem")(), { checkFrequency: 20 });
const [put, del] = [promisify(db.put), promisify(db.del)];
const get = key => db.get(key).catch(() => "not there");

(async () => {
  await put("anna", "on trial", { ttl: 1000 });
  await put("anna", "has paid");
  await put("ben", "on trial", { ttl: 1000 });
  await del("ben");
  await put("ben", "has paid");

  await put("eve", "on trial", { ttl: 1000 });
  while (await get("eve") !== "not there") await new Promise(setImmediate);
  console.log("After the time of a trial: anna", await get("anna"), "- ben", await get("ben"));
  process.exit();
})();
JS
expect_lines seen <<'END'
After the time of a trial: anna not there - ben has paid
END
