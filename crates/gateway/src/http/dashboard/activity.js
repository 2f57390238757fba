// Request rate, errors, latency and staleness over time. The nodes keep only counters, so the page computes rates
// from consecutive samples, and keeps the history in the tab's session storage.

import { drawChart } from "./chart.js";
import { $, duration, percent, rounded, sum } from "./common.js";

const HISTORY_MS = 15 * 60_000;
/** Two samples that are further apart than this leave a gap in the charts. */
const INTERVAL_MAX_MS = 20_000;
const CHARTS = {
  rate: { series: ["reads", "writes"], format: rounded, axisMin: 1 },
  errors: { series: ["failed", "rejected"], format: percent, axisMin: 0.01 },
  latency: { series: ["median", "p99"], format: duration, axisMin: 1 },
  stale: { series: ["at least", "at most"], format: percent, axisMin: 0.01 },
};

let points = JSON.parse(sessionStorage.points ?? "[]");
let previous = null;

/** Sums the increases of a group of counters over all nodes that have not restarted between two samples. */
function increase(before, after, group) {
  const totals = {};
  for (const [name, node] of Object.entries(after.nodes)) {
    if (before.nodes[name]?.generation !== node.generation) continue;
    for (const [label, value] of Object.entries(node[group])) {
      totals[label] = (totals[label] ?? 0) + Math.max(0, value - (before.nodes[name][group][label] ?? 0));
    }
  }
  return totals;
}

/** Estimates a quantile in milliseconds from a cumulative histogram, by linear interpolation within a bucket. */
function quantile({ "+Inf": total, ...histogram }, fraction) {
  if (!total) return NaN;
  const buckets = Object.entries(histogram).map(([seconds, count]) => ({ ms: 1000 * seconds, count }));
  const rank = fraction * total;
  let lower = { ms: 0, count: 0 };
  for (const upper of buckets.sort((a, b) => a.ms - b.ms)) {
    if (upper.count >= rank) return lower.ms + (upper.ms - lower.ms) * (rank - lower.count) / (upper.count - lower.count);
    lower = upper;
  }
  return lower.ms;
}

/** Returns the values of all series between two samples. An unknown value is NaN. */
export function pointBetween(before, after) {
  const [requests, outcomes, verdicts, latency] =
    ["requests", "outcomes", "reads", "latency"].map((group) => increase(before, after, group));
  const seconds = (after.time - before.time) / 1000;
  const total = sum(Object.values(requests));
  const reads = requests.get + requests.register_read;
  const checkedReads = sum(Object.values(verdicts));
  return {
    start: before.time,
    end: after.time,
    reads: reads / seconds,
    writes: (total - reads) / seconds,
    failed: (total - outcomes.ok - outcomes.invalid) / total,
    rejected: outcomes.invalid / total,
    median: quantile(latency, 0.5),
    p99: quantile(latency, 0.99),
    "at least": verdicts.stale / checkedReads,
    "at most": (checkedReads - verdicts.fresh) / checkedReads,
  };
}

export function drawCharts() {
  for (const [id, chart] of Object.entries(CHARTS)) drawChart($(id), points, chart);
}

/** Adds a sample of the nodes' counters to the charts, and returns the new point. */
export function recordActivity(sample, status) {
  const isContinuous = previous && sample.time - previous.time < INTERVAL_MAX_MS;
  const point = isContinuous ? pointBetween(previous, sample) : { end: sample.time };
  previous = sample;
  points = [...points.filter(({ end }) => end > sample.time - HISTORY_MS), point];
  sessionStorage.points = JSON.stringify(points);
  const missing = status.members.map(({ name }) => name).filter((name) => !sample.nodes[name]);
  $("coverage").textContent = missing.length ? `The latest values do not include ${missing.join(", ")}.` : "";
  drawCharts();
  return point;
}
