// The drawing of nodes, links and clients. Lengths are in the units of the SVG's view box.

const NODE_RADIUS = 30;
const NODE_COLORS = 8;
/** The distance of each direction of a link from the line between the two nodes. */
const LANE_OFFSET = 7;
/** The ratio of width to height of the ellipse on which the nodes lie. */
const ELLIPSE_ASPECT = 1.3;
const CLIENT_DISTANCE = 118;
const CLIENT_SPACING = 52;

function presentNodes(snapshot) {
  return snapshot.nodes.filter((node) => node.state !== "gone");
}

function findLink(snapshot, from, to) {
  return snapshot.links.find((link) => link.from === from && link.to === to);
}

function colorClass(snapshot, name) {
  return `color-${snapshot.nodes.findIndex((node) => node.name === name) % NODE_COLORS}`;
}

/** Returns the point on a circle around the origin. `turns` is measured clockwise from the top. */
function onCircle(radius, turns) {
  return { x: radius * Math.sin(2 * Math.PI * turns), y: -radius * Math.cos(2 * Math.PI * turns) };
}

function translate({ x, y }) {
  return `translate(${x} ${y})`;
}

/** Returns the position of each name. The nodes form an ellipse, and a client is beside its first node. */
function layOut(snapshot) {
  const nodes = presentNodes(snapshot);
  const radius = Math.max(140, 25 * nodes.length);
  const rotation = nodes.length % 2 ? 0 : -0.5;
  const positions = new Map();
  nodes.forEach((node, index) => {
    const { x, y } = onCircle(radius, (index + rotation) / nodes.length);
    positions.set(node.name, { x: ELLIPSE_ASPECT * x, y });
  });
  const unlinked = { x: 0, y: radius + CLIENT_SPACING };
  const byHome = Map.groupBy(snapshot.clients, (client) => positions.get(client.links[0]) ?? unlinked);
  for (const [home, clients] of byHome) {
    const x = home.x + (home.x < 0 ? -CLIENT_DISTANCE : CLIENT_DISTANCE);
    const spacing = home.y < 0 ? -CLIENT_SPACING : CLIENT_SPACING;
    clients.forEach((client, index) => positions.set(client.name, { x, y: home.y + spacing * index }));
  }
  return positions;
}

function viewBox(positions) {
  const [[left, width], [top, height]] = [["x", 150], ["y", 70]].map(([axis, minimum]) => {
    const values = [-minimum, minimum, ...[...positions.values()].map((point) => point[axis])];
    const margin = 2 * NODE_RADIUS;
    return [Math.min(...values) - margin, Math.max(...values) - Math.min(...values) + 2 * margin];
  });
  return `${left} ${top} ${width} ${height}`;
}

/** Returns one direction of a link. `at(share)` is the point at that share of the way, from 0 to 1. */
function lane(from, to, offset = LANE_OFFSET) {
  const angle = Math.atan2(to.y - from.y, to.x - from.x);
  const gap = NODE_RADIUS + 4;
  const length = Math.hypot(to.x - from.x, to.y - from.y) - 2 * gap;
  const at = (share) => ({
    x: from.x + (gap + share * length) * Math.cos(angle) - offset * Math.sin(angle),
    y: from.y + (gap + share * length) * Math.sin(angle) + offset * Math.cos(angle),
  });
  return { at, length, transform: `${translate(at(0))} rotate(${(angle * 180) / Math.PI})` };
}

function linkState(link) {
  if (link.is_cut) return "cut";
  return link.is_held ? "held" : "open";
}

function drawDirection(link, positions, usualLatency) {
  const ends = [positions.get(link.from), positions.get(link.to)];
  const { length, transform } = lane(...ends);
  const symbol = { cut: "m-6 -6l12 12m0 -12l-12 12", held: "m-3 -7v14m7 0v-14" }[linkState(link)];
  const faults = [
    link.latency_ms !== usualLatency && `${link.latency_ms}ms`,
    link.loss_percent > 0 && `${link.loss_percent}% loss`,
  ].filter(Boolean);
  return [
    svg("g", { class: `direction ${linkState(link)}`, transform },
      svg("path", { class: "wire", d: `M0 0H${length}` }),
      svg("path", { d: `M${length} 0m-8 -4l8 4l-8 4` }),
      symbol && svg("path", { class: "symbol", d: `M${0.58 * length} 0${symbol}` })),
    svg("text", { class: "caption", ...lane(...ends, 3 * LANE_OFFSET).at(0.5) }, faults.join(", ")),
  ];
}

/** Returns a part of the drawing. The live page opens a menu for its `kind` and `names`. */
function subject(kind, names, label, ...children) {
  const attributes = { id: [kind, ...names].join(":"), class: `subject ${kind}`, role: "img", "aria-label": label };
  return svg("g", attributes, children);
}

function drawLinks(snapshot, positions) {
  const byLatency = [...Map.groupBy(snapshot.links, (link) => link.latency_ms)];
  const usualLatency = byLatency.sort(([, a], [, b]) => b.length - a.length)[0]?.[0];
  const describe = (link) => `${link.from} to ${link.to}: ${linkState(link)}, ${link.latency_ms}ms`;
  return snapshot.links.filter(({ from, to }) => from < to).map(({ from, to }) => {
    const directions = [findLink(snapshot, from, to), findLink(snapshot, to, from)];
    const { length, transform } = lane(positions.get(from), positions.get(to), 0);
    return subject("link", [from, to], `Link between ${from} and ${to}`,
      svg("title", {}, directions.map(describe).join("\n")),
      svg("rect", { class: "target", transform, y: -16, width: length, height: 32, rx: 12 }),
      directions.map((link) => drawDirection(link, positions, usualLatency)));
  });
}

function nodeRemarks(node) {
  return [
    node.state !== "running" && node.state,
    node.state === "running" && !node.is_member && "not in the ring",
    node.zone && `zone ${node.zone}`,
    node.clock_offset_ms && `clock ${node.clock_offset_ms > 0 ? "+" : ""}${node.clock_offset_ms / 1000}s`,
  ].filter(Boolean).join(", ");
}

function drawName(name) {
  return svg("text", { class: "name", "font-size": Math.max(11, Math.min(22, 80 / name.length)) }, shorten(name, 8));
}

function drawNode(snapshot, node, position) {
  return subject("node", [node.name], `Node ${node.name}, ${node.state}`,
    svg("g", { class: `${colorClass(snapshot, node.name)} ${node.state}`, transform: translate(position) },
      svg("circle", { class: "target", r: NODE_RADIUS + 7 }),
      svg("circle", { class: "shape", r: NODE_RADIUS }),
      drawName(node.name),
      svg("text", { class: "caption", y: (position.y < 0 ? -1 : 1) * (NODE_RADIUS + 15) }, nodeRemarks(node))));
}

function drawClient(client, position) {
  return subject("client", [client.name], `Client ${client.name}`,
    svg("title", {}, `links: ${client.links.join(", ") || "none"}\nsession: ${client.session ?? "none"}`),
    svg("g", { transform: translate(position) },
      svg("rect", { class: "target", x: -34, y: -21, width: 68, height: 42, rx: 10 }),
      svg("rect", { class: "shape", x: -28, y: -15, width: 56, height: 30, rx: 6 }),
      drawName(client.name),
      svg("text", { class: "caption", y: 26 }, client.pending ? "waiting" : shorten(client.session ?? "client", 16))));
}

function drawClientLinks(client, positions) {
  const from = positions.get(client.name);
  return client.links
    .map((name) => positions.get(name))
    .map((to) => to && svg("path", { class: "client-link", d: `M${from.x} ${from.y}L${to.x} ${to.y}` }));
}

function drawNetwork(snapshot, positions) {
  $("network").setAttribute("viewBox", viewBox(positions));
  fill($("topology"),
    snapshot.clients.map((client) => drawClientLinks(client, positions)),
    drawLinks(snapshot, positions),
    presentNodes(snapshot).map((node) => drawNode(snapshot, node, positions.get(node.name))),
    snapshot.clients.map((client) => drawClient(client, positions.get(client.name))));
}
