#!/usr/bin/env bash
# tinybase 10.0.1 (JavaScript): rows added on two devices get the same id, and merge into one row
#
# Guess:   addRow returns a unique id, and a MergeableStore is there to be merged: afterwards there are both rows.
# Instead: Every store numbers its rows from 0. Rows with the same number are one row to the merge, which then takes the
#          latest value of each cell.
# Matters: Whoever adds rows on two devices before they have synchronised. Use setRow with a UUID instead.
. "$(dirname "$0")/lib/run.sh"
npm_packages tinybase@10.0.1

node --input-type=module - >seen <<'JS'
import { createMergeableStore } from "tinybase";

let time = Date.UTC(2026, 0, 1);
const phone = createMergeableStore("phone", () => time++);
const laptop = createMergeableStore("laptop", () => time++);
phone.addRow("payments", { to: "Ann", amount: 900 });
laptop.addRow("payments", { to: "Bob", note: "coffee" });

phone.merge(laptop);
console.log("phone: ", JSON.stringify(phone.getTables()));
console.log("laptop:", JSON.stringify(laptop.getTables()));
JS
expect_lines seen <<'END'
phone:  {"payments":{"0":{"to":"Bob","amount":900,"note":"coffee"}}}
laptop: {"payments":{"0":{"to":"Bob","note":"coffee","amount":900}}}
END
