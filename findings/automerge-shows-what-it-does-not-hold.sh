#!/usr/bin/env bash
# @automerge/automerge 3.5.0 (JavaScript): a merged document shows a list item that was never written, and shows a counter of 10 as 0
#
# Guess:   Replicas with the same heads show the same values; that is what a CRDT is for.
# Instead: One replica changes a text in a list while the other deletes that item and adds another: the first then shows
#          the new item glued to the changed one. Two replicas begin with a counter each, one merges the other's and
#          counts to ten: the second, having merged that, shows 0. Both hold what is right: saved copies show it, and so
#          does toJS().
# Matters: Tidying away the empty item deletes "green tea", and "each replica creates the counter if it is missing" is
#          how counters begin. Tests that compare heads pass. Read merged documents through toJS().
. "$(dirname "$0")/lib/run.sh"
npm_packages @automerge/automerge@3.5.0

node - >seen <<'JS'
const A = require("@automerge/automerge");
const actor = digit => ({ actor: digit.repeat(32) });
function show(key, one, two) {
  const values = [one[key], two[key], A.load(A.save(one))[key], A.toJS(one)[key]].map(value => JSON.stringify(value));
  console.log("same heads:", String(A.getHeads(one)) === String(A.getHeads(two)));
  ["one replica shows", "the other shows  ", "the one, saved   ", "the one, toJS()  "]
    .forEach((label, i) => console.log(label, values[i]));
}

const start = A.from({ shopping: ["milk", "tea"] }, actor("0"));
let one = A.change(A.clone(start, actor("1")), d => { d.shopping[1] = "green tea"; });
let two = A.change(A.clone(start, actor("2")), d => { d.shopping.push("bread"); d.shopping.deleteAt(1); });
one = A.merge(one, two);
two = A.merge(two, one);
show("shopping", one, two);
one = A.change(one, d => { d.shopping.deleteAt(one.shopping.indexOf("")); });
console.log("less its empty item:", JSON.stringify(A.toJS(one).shopping));

one = A.change(A.init(actor("1")), d => { d.hits = new A.Counter(0); });
two = A.change(A.init(actor("2")), d => { d.hits = new A.Counter(0); });
one = A.merge(one, two);
one = A.change(one, d => { d.hits.increment(10); });
two = A.merge(two, one);
show("hits", two, one);
JS
expect_lines seen <<'END'
same heads: true
one replica shows ["milk","","breadgreen tea"]
the other shows   ["milk","green tea","bread"]
the one, saved    ["milk","green tea","bread"]
the one, toJS()   ["milk","green tea","bread"]
less its empty item: ["milk","bread"]
same heads: true
one replica shows 0
the other shows   10
the one, saved    10
the one, toJS()   10
END
