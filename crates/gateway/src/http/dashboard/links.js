// The matrix of the links between the nodes.

import { $, count, duration, svgElement } from "./common.js";

const SEVERITIES = { failing: "bad", lossy: "warning", unknown: "unknown", healthy: "good" };

/** A larger cluster is reduced to this many nodes, and one more row and column for all others. */
const NODES_MAX = 8;
const [CELL_WIDTH, CELL_HEIGHT, LABEL_WIDTH] = [52, 24, 76];

/** Orders links from the worst to the best. */
function compareLinks(a, b) {
  const rank = ({ state }) => Object.keys(SEVERITIES).indexOf(state);
  return rank(a) - rank(b) || (a.state === "lossy" ? b.loss_percent - a.loss_percent : b.round_trip_us - a.round_trip_us);
}

/** Returns the node names of each row. The nodes with the most problems have rows of their own. */
function groupNodes(links) {
  const names = Object.keys(links);
  if (names.length <= NODES_MAX + 1) return names.map((name) => [name]);
  const hasProblem = (from, to) => from !== to && (links[from][to].state !== "healthy" || links[to][from].state !== "healthy");
  const problems = new Map(names.map((name) => [name, names.filter((other) => hasProblem(name, other)).length]));
  names.sort((a, b) => problems.get(b) - problems.get(a));
  return [...names.slice(0, NODES_MAX).map((name) => [name]), names.slice(NODES_MAX)];
}

function label(group, length, attributes) {
  const [name] = group;
  const text = group.length > 1 ? `${count(group.length)} more` : name.length > length ? `…${name.slice(1 - length)}` : name;
  return svgElement("text", attributes, text, svgElement("title", {}, group.join(", ")));
}

function cell({ from, to, state, round_trip_us, loss_percent }, x, y) {
  const time = round_trip_us === null ? "" : duration(round_trip_us / 1000);
  return svgElement(
    "g",
    { class: SEVERITIES[state], transform: `translate(${x} ${y})` },
    svgElement("title", {}, `${from} to ${to}: ${state}${time && `, round trip ${time}, ${loss_percent}% loss`}`),
    svgElement("rect", { x: 1 - CELL_WIDTH / 2, y: 1 - CELL_HEIGHT / 2, width: CELL_WIDTH - 2, height: CELL_HEIGHT - 2, rx: 3 }),
    svgElement("text", {}, { healthy: time, lossy: `${loss_percent}% loss` }[state] ?? state),
  );
}

/** Draws the response of `v1/links`. A cell for several nodes shows their worst link. */
export function showLinks({ links }) {
  const groups = groupNodes(links);
  const x = (column) => LABEL_WIDTH + (column + 0.5) * CELL_WIDTH;
  const y = (row) => (row + 1.5) * CELL_HEIGHT;
  const rows = groups.flatMap((senders, row) => [
    label(senders, 12, { x: LABEL_WIDTH / 2, y: y(row) }),
    label(senders, 7, { x: x(row), y: y(-1) }),
    ...groups.flatMap((receivers, column) => senders
      .flatMap((from) => receivers.filter((to) => to !== from).map((to) => ({ from, to, ...links[from][to] })))
      .sort(compareLinks).slice(0, 1).map((worst) => cell(worst, x(column), y(row)))),
  ]);
  $("links").setAttribute("width", x(groups.length - 0.5));
  $("links").setAttribute("height", y(groups.length - 0.5));
  $("links").replaceChildren(...rows);
}
