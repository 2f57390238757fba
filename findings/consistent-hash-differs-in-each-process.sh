#!/usr/bin/env bash
# consistent-hash 1.2.2 (JavaScript): ring positions are random by default, so two processes map most keys to different servers
#
# Guess:   Consistent hashing is there for all who know the servers to find a key on the same one.
# Instead: The servers get random places on the ring, and others in each process. Only distribution: "uniform" has them
#          computed, as the list of options says.
# Matters: What one process stored, the others do not find, nor does the same one after a restart. Take "uniform", with
#          the same servers in the same order everywhere; if they change, make a new ring.
. "$(dirname "$0")/lib/run.sh"
npm_packages consistent-hash@1.2.2

cat >place.js <<'JS'
const ConsistentHash = require("consistent-hash");

const ring = new ConsistentHash({ distribution: process.argv[2] });
for (const server of ["alpha", "beta", "gamma", "delta"]) ring.add(server);
for (let user = 1; user <= 1000; user++) console.log(`user${user}`, ring.get(`user${user}`));
JS
for distribution in random uniform; do
  node place.js $distribution >one
  node place.js $distribution >other
  same=$(comm -12 <(sort one) <(sort other) | wc -l)
  [ "$same" -ge 500 ] || same="less than half"
  echo "$distribution: of 1,000 keys, $same are on the same server"
done >seen
expect_lines seen <<'END'
random: of 1,000 keys, less than half are on the same server
uniform: of 1,000 keys, 1000 are on the same server
END
