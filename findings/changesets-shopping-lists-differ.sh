#!/usr/bin/env bash
# changesets 1.0.2 (JavaScript): concurrent inserts at the same position shift a later delete, so the replicas diverge
#
# Guess:   If each applies the other's change, transformed as for ShareJS, both have the same text.
# Instead: Where both insert something in the same place, the side that goes first counts the length of what it inserts
#          as if it were text that had been there. What it deletes further on is then not what was deleted.
# Matters: Two texts differ from then on, and every later change is made to another text. One insertion or deletion on
#          each side comes out right, two on one side need not. With the package ot both read the same.
. "$(dirname "$0")/lib/run.sh"
npm_packages changesets@1.0.2

node - >seen <<'JS'
const { Changeset, apply, pack, transform } = require("changesets");

const list = "eggs, milk";
const changes = {
  "adds rice": Changeset.create().insert("rice, ").retain(10),
  "adds rice, has milk": Changeset.create().insert("rice, ").retain(4).delete(", milk"),
};
for (const [what, change] of Object.entries(changes)) {
  const anna = pack(change.end());
  const ben = pack(Changeset.create().insert("salt, ").retain(10).end());
  const hers = apply(apply(list, anna), transform(ben, anna, "right"));
  const his = apply(apply(list, ben), transform(anna, ben, "left"));
  console.log(`anna ${what}; ben adds salt: she reads "${hers}", he reads "${his}"`);
}
JS
expect_lines seen <<'END'
anna adds rice; ben adds salt: she reads "rice, salt, eggs, milk", he reads "rice, salt, eggs, milk"
anna adds rice, has milk; ben adds salt: she reads "rice, salt, eggs", he reads "rice, salteggs, "
END
