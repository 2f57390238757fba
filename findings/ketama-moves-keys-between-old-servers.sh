#!/usr/bin/env bash
# ketama in uhashring 2.5 (Python) and hashring 3.2.0 (JavaScript): adding a server with a low weight moves keys between the existing servers
#
# Guess:   With consistent hashing keys only ever move to the server that joins: a thirtieth of them, if it has weight 1
#          and the three others 10.
# Instead: ketama shares out a fixed number of points by weight, so servers that stay lose points too. A sixth of all
#          keys move from one old server to another. With equal weights none do, which is how it is usually tried.
# Matters: A cache loses 20 % where 3 % were planned, and a store has to copy as much. uhashring's own ring moves none.
. "$(dirname "$0")/lib/run.sh"
pypi uhashring==2.5
npm_packages hashring@3.2.0

python - >seen <<'PYTHON'
from uhashring import HashRing

keys = [f"key{i}" for i in range(20_000)]


def show(label, old, new, **how):
    before, after = HashRing(old, **how), HashRing({**old, **new}, **how)
    moves = [after.get_node(key) for key in keys if before.get_node(key) != after.get_node(key)]
    joined = sum(node in new for node in moves)
    print(f"{label:31} {joined:5} keys to the new server, {len(moves) - joined:5} between old ones")


heavy = {"a:1": 10, "b:1": 10, "c:1": 10}
show("uhashring as ketama", heavy, {"d:1": 1}, hash_fn="ketama")
show("the same, d as heavy as the rest", heavy, {"d:1": 10}, hash_fn="ketama")
show("uhashring's own ring", heavy, {"d:1": 1})
PYTHON
node - >>seen <<'JS'
const HashRing = require("hashring");
const old = { "a:1": 10, "b:1": 10, "c:1": 10 };
const [before, after] = [new HashRing(old), new HashRing({ ...old, "d:1": 1 })];
const keys = Array.from({ length: 20_000 }, (_, i) => "key" + i);
const moves = keys.filter(key => before.get(key) !== after.get(key)).map(key => after.get(key));
const joined = moves.filter(node => node === "d:1").length;
const [toNew, between] = [joined, moves.length - joined].map(count => String(count).padStart(5));
console.log(`${"hashring (npm)".padEnd(31)} ${toNew} keys to the new server, ${between} between old ones`);
JS
expect_lines seen <<'END'
uhashring as ketama               678 keys to the new server,  3310 between old ones
the same, d as heavy as the rest  5077 keys to the new server,     0 between old ones
uhashring's own ring              681 keys to the new server,     0 between old ones
hashring (npm)                    678 keys to the new server,  3310 between old ones
END
