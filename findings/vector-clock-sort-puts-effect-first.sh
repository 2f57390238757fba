#!/usr/bin/env bash
# vectorclock 0.0.0 and @thi.ng/vclock 0.1.10 (JavaScript): sorting events by vector clock can place an effect before its cause
#
# Guess:   Comparators made for sort() put causes before effects, and leave open only the order of concurrent events.
# Instead: "Concurrent" is told to sort() as "equal", and one such event between an effect and its cause keeps them as
#          they are.
# Matters: Replaying a log in this order applies an update before what it updates, depending on how events arrived. Sort
#          topologically, or by the sum of the counters.
. "$(dirname "$0")/lib/run.sh"
npm_packages vectorclock@0.0.0 @thi.ng/vclock@0.1.10

node --input-type=module - >seen <<'JS'
import one from "vectorclock";
import * as two from "@thi.ng/vclock";

const cause = { name: "cause", clock: { a: 1 } };
const effect = { name: "effect", clock: { a: 1, b: 1 } };
const other = { name: "other", clock: { c: 1 } };
const names = events => events.map(event => event.name).join(", ");

console.log("cause is before effect:", one.compare(cause, effect) === -1, two.isBefore(cause.clock, effect.clock));
console.log("vectorclock   ", names([effect, other, cause].sort(one.ascSort)));
console.log("@thi.ng/vclock", names([effect, other, cause].sort((x, y) => two.compare(x.clock, y.clock))));
console.log("by sum        ", names([effect, other, cause].sort((x, y) => sum(x.clock) - sum(y.clock))));
function sum(clock) { return Object.values(clock).reduce((a, b) => a + b, 0); }
JS
expect_lines seen <<'END'
cause is before effect: true true
vectorclock    effect, other, cause
@thi.ng/vclock effect, other, cause
by sum         other, cause, effect
END
