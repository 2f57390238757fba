// The cluster's current state: the overall verdict, the nodes and the totals of stale reads.

import { $, colored, count, duration, element, fillTable, percent, prose } from "./common.js";

/** The cluster is degraded if more than this fraction of requests fail. The Prometheus alert has the same limit. */
const FAILURES_MAX = 0.01;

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
  if (status.health === "starting") return ["warning", "Starting", [...status.in_progress, ...status.warnings]];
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
  if (status.health === "degraded" || failed > FAILURES_MAX) return ["warning", "Degraded", details];
  if (status.health === "rebalancing") return ["busy", "Rebalancing", details];
  return ["good", "Healthy", ["All nodes respond, all partitions are fully replicated, and there are no warnings."]];
}

function nodeRow({ name, zone, status, partitions, usage }, states) {
  const state = states.get(name) === "alive" && !usage ? "not responding" : states.get(name) ?? "unknown";
  const severity = { alive: status === "member" ? "good" : "busy", suspect: "warning" }[state] ?? "bad";
  return [
    element("span", {}, name, zone ? element("small", {}, ` ${zone}`) : ""),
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

export function showCluster(status, members) {
  const states = new Map(members.map(({ name, state }) => [name, state]));
  $("about").textContent = `cluster ${status.cluster ?? "not yet formed"}, epoch ${status.epoch}, reported by ${status.node}`;
  $("rebalance").hidden = !status.moving;
  const left = status.moving - status.moved;
  // A partition no longer counts as moving once it has arrived.
  const max = status.moving ? Math.max($("progress").max, status.moving) : 1;
  $("streamed").textContent = `${count(left)} partitions left to stream`;
  Object.assign($("progress"), { max, value: max - left });
  fillTable("nodes", status.members.map((member) => nodeRow(member, states)), "no nodes");
  fillTable("staleness", status.staleness.map(stalenessRow), "no reads yet");
}
