#!/usr/bin/env bash
# loro-crdt 1.20.0 (JavaScript): floating-point counters diverge when replicas apply the same increments in different orders
#
# Guess:   Replicas of a CRDT that have the same updates have the same value, and a Loro counter may count fractions.
# Instead: Each replica adds up the fractions in the order in which it learned of them, and with floating-point numbers
#          the order changes the sum.
# Matters: Replicas that compare values or their hashes never agree, and a check for 0 is true on one only. Count whole
#          numbers, such as cents.
. "$(dirname "$0")/lib/run.sh"
npm_packages loro-crdt@1.20.0

node --input-type=module - >seen <<'JS'
import { LoroDoc } from "loro-crdt";

for (const [unit, perEuro] of [["euros", 1], ["cents", 100]]) {
  const anna = new LoroDoc();
  const ben = new LoroDoc();
  ben.getCounter("owed").decrement(10 * perEuro);
  for (const euros of [9.9, 0.1]) {
    anna.getCounter("owed").increment(euros * perEuro);
    ben.import(anna.export({ mode: "update" }));
  }
  anna.import(ben.export({ mode: "update" }));
  console.log(`${unit}: anna ${anna.getCounter("owed").value}, ben ${ben.getCounter("owed").value}`);
}
JS
expect_lines seen <<'END'
euros: anna 0, ben 3.608224830031759e-16
cents: anna 0, ben 0
END
