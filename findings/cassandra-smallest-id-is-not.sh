#!/usr/bin/env bash
# cassandra-driver 4.10.0 (JavaScript): TimeUuid.min(date) and max(date) do not enclose the ids of that millisecond
#
# Guess:   They enclose all version 1 identifiers of that date, as CQL's minTimeuuid and maxTimeuuid do.
# Instead: Such an identifier counts tenths of microseconds. Unless told, both take the next number of the counter that
#          new identifiers are numbered with, so they lie beside each other, anywhere in the millisecond.
# Matters: "events from 12:00 on" misses some of the first, and others each time it is asked. Give the ticks: min(date,
#          0) and max(date, 9999).
. "$(dirname "$0")/lib/run.sh"
npm_packages cassandra-driver@4.10.0

node - >seen <<'JS'
const { TimeUuid } = require("cassandra-driver").types;

const noon = new Date(Date.UTC(2026, 0, 1, 12));
const events = Array.from({ length: 1000 }, () => TimeUuid.fromDate(noon));
const ticks = id => id.getDatePrecision().ticks; // all are of the same millisecond, so this is their order
const show = (label, from, to) => {
  const found = events.filter(id => ticks(from) <= ticks(id) && ticks(id) <= ticks(to));
  console.log(`${label} ticks ${ticks(from)} to ${ticks(to)}: ${found.length} of 1000 events`);
};
show("min(noon) to max(noon)         ", TimeUuid.min(noon), TimeUuid.max(noon));
show("min(noon, 0) to max(noon, 9999)", TimeUuid.min(noon, 0), TimeUuid.max(noon, 9999));
JS
expect_lines seen <<'END'
min(noon) to max(noon)          ticks 1001 to 1002: 0 of 1000 events
min(noon, 0) to max(noon, 9999) ticks 0 to 9999: 1000 of 1000 events
END
