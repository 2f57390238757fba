// The cluster's current state: the overall verdict, the nodes, the ring and the totals of stale reads.

import { $, colored, count, duration, element, fillTable, percent, prose, svgElement } from "./common.js";

/** The cluster is degraded if more than this fraction of requests fail. The Prometheus alert has the same limit. */
const FAILURES_MAX = 0.01;

/** The number of node colors in the theme. The colors repeat in a larger cluster. */
const NODE_COLORS = 10;

const colorClass = (index) => `color-${index % NODE_COLORS}`;

/** Returns the names of each partition's owners, in ring order. */
const preferenceLists = (ring) => ring.partitions.flatMap(({ first, last, owners }) => Array(last - first + 1).fill(owners));

export function showVerdict(severity, title, details) {
  $("health").className = `card ${severity}`;
  // A screen reader announces every assignment.
  if ($("verdict").textContent !== title) $("verdict").textContent = title;
  $("details").replaceChildren(...details.map((detail) => element("li", {}, ...prose(detail))));
  document.title = `${title} · chinwag`;
}

/** Returns the severity, title and details of the cluster's overall state. */
export function assess(status, ring, { failed }) {
  if (!status.cluster) return ["warning", "Starting", [...status.in_progress, ...status.warnings]];
  const responding = new Set(status.members.filter(({ usage }) => usage).map(({ name }) => name));
  const lacksQuorum = (owners) => owners.filter((owner) => responding.has(owner)).length <= ring.n / 2;
  const withoutQuorum = preferenceLists(ring).filter(lacksQuorum).length;
  const unresponsive = status.members.filter(({ usage }) => !usage).map(({ name }) => `${name} is not responding`);
  const problems = [
    withoutQuorum > 0 && `${withoutQuorum} partitions have no quorum of primary replicas`,
    ...unresponsive.filter((problem) => !status.warnings.some((warning) => warning.startsWith(problem))),
    status.under_replicated > 0 && `${status.under_replicated} partitions are under-replicated`,
    failed > FAILURES_MAX && `${percent(failed)} of the requests are failing`,
    ...status.warnings,
  ].filter(Boolean);
  const details = [...problems, ...status.in_progress];
  if (withoutQuorum > 0) return ["bad", "Critical", details];
  if (problems.length) return ["warning", "Degraded", details];
  if (details.length) return ["busy", "Rebalancing", details];
  return ["good", "Healthy", ["All nodes respond, and all partitions are fully replicated."]];
}

function showRing(ring, states) {
  const partitions = preferenceLists(ring).length;
  const width = 48 / ring.n;
  const arcs = ring.members.map(() => "");
  preferenceLists(ring).forEach((owners, partition) => owners.forEach((owner, rank) => {
    const radius = 98 - (rank + 0.5) * width;
    const point = (offset) => {
      const angle = 2 * Math.PI * (partition + offset) / partitions;
      return `${(radius * Math.sin(angle)).toFixed(2)},${(-radius * Math.cos(angle)).toFixed(2)}`;
    };
    // Draw each partition as two arcs, because a single SVG arc cannot form a full circle.
    arcs[ring.members.indexOf(owner)] += `M${point(0)}` + [0.5, 1].map((offset) => `A${radius},${radius} 0 0 1 ${point(offset)}`).join("");
  }));
  const paths = ring.members.map((name, index) => svgElement(
    "path",
    { d: arcs[index], class: colorClass(index), "stroke-width": width - 1.5, opacity: states.get(name) === "alive" ? 1 : 0.15 },
    svgElement("title", {}, name),
  ));
  $("ring").replaceChildren(...paths, svgElement("text", { y: -2 }, `${partitions} partitions`), svgElement("text", { y: 13 }, `N = ${ring.n}`));
}

function nodeRow({ name, zone, status, partitions, usage }, ring, states) {
  const swatch = element("span", { className: "swatch" });
  if (ring.members.includes(name)) swatch.classList.add(colorClass(ring.members.indexOf(name)));
  const state = states.get(name) === "alive" && !usage ? "not responding" : states.get(name) ?? "unknown";
  const severity = { alive: status === "member" ? "good" : "busy", suspect: "warning" }[state] ?? "bad";
  return [
    element("span", {}, swatch, name, zone ? element("small", {}, ` ${zone}`) : ""),
    colored(severity, status === "member" ? state : `${state}, ${status}`),
    count(partitions),
    count(usage?.keys),
    count(usage?.hints),
  ];
}

function stalenessRow({ bucket, consistency, verdicts: { fresh, stale, undecided, unverified, oldest_ms } }) {
  const reads = fresh + stale + undecided + unverified;
  const age = stale ? duration(oldest_ms) : "–";
  return [`${bucket}, ${consistency}`, count(reads), percent(stale / reads), age, percent((undecided + unverified) / reads)];
}

export function showCluster(status, ring, members) {
  const states = new Map(members.map(({ name, state }) => [name, state]));
  $("about").textContent = `cluster ${status.cluster ?? "not yet formed"}, epoch ${status.epoch}, reported by ${status.node}`;
  $("rebalance").hidden = !status.moving;
  $("streamed").textContent = `${count(status.moved)} of ${count(status.moving)} partitions streamed`;
  Object.assign($("progress"), { max: status.moving || 1, value: status.moved });
  fillTable("nodes", status.members.map((member) => nodeRow(member, ring, states)), "no nodes");
  fillTable("staleness", status.staleness.map(stalenessRow), "no reads yet");
  showRing(ring, states);
}
