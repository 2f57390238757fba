#!/usr/bin/env bash
# merkle-tools 1.4.1 (JavaScript): a padding leaf stays in the tree, so adding a fourth leaf yields six leaves
#
# Guess:   If Bitcoin's kind of Merkle tree has an odd number of leaves, the last one counts twice, but only while the
#          root is computed.
# Instead: makeBTCTree() puts the copy into the list of leaves, and there it stays. Each leaf that is added later comes
#          after it.
# Matters: A log that grows has another root than the same entries added at once, and proofs fail though nothing was
#          changed. Start with a new tree each time.
. "$(dirname "$0")/lib/run.sh"
npm_packages merkle-tools@1.4.1

node - >seen <<'JS'
const MerkleTools = require("merkle-tools");

const show = (what, tree) => {
  tree.makeBTCTree();
  console.log(`${what}: ${tree.getLeafCount()} leaves, root ${tree.getMerkleRoot().toString("hex").slice(0, 8)}`);
};
const grown = new MerkleTools();
grown.addLeaves(["anna pays ben", "ben pays eve", "eve pays dan"], true);
show("three payments", grown);
grown.addLeaf("dan pays anna", true);
show("and a fourth", grown);

const fresh = new MerkleTools();
fresh.addLeaves(["anna pays ben", "ben pays eve", "eve pays dan", "dan pays anna"], true);
show("all four at once", fresh);
JS
expect_lines seen <<'END'
three payments: 4 leaves, root ad0c25ce
and a fourth: 6 leaves, root dc8c7af9
all four at once: 4 leaves, root 5232a526
END
