// The cards that show the ring and each node's store.

const RING_OUTER_RADIUS = 86;
const RING_THICKNESS = 42;
const RING_KEYS_MAX = 4;

/** Draws a partition as a sector with one band for each primary. The first primary is outermost. */
function drawPartition(snapshot, partition, hasKeys) {
  const primaries = snapshot.ring[partition];
  const width = RING_THICKNESS / primaries.length;
  const point = (radius, share) => onCircle(radius, (partition + share) / snapshot.ring.length);
  const bands = primaries.map((name, rank) => {
    const radius = RING_OUTER_RADIUS - width * (rank + 0.5);
    const [start, end] = [point(radius, 0.04), point(radius, 0.96)];
    const isLargeArc = snapshot.ring.length === 1;
    const d = `M${start.x} ${start.y}A${radius} ${radius} 0 ${Number(isLargeArc)} 1 ${end.x} ${end.y}`;
    return svg("path", { class: colorClass(snapshot, name), d, "stroke-width": 0.88 * width });
  });
  return svg("g", { class: hasKeys ? "has-keys" : "" },
    svg("title", {}, `partition ${partition}: ${primaries.join(", ")}`),
    bands,
    hasKeys && svg("text", point(RING_OUTER_RADIUS + 12, 0.5), partition));
}

function ringCard(snapshot) {
  const keys = new Map(snapshot.nodes.flatMap((node) => node.store.map((entry) => [entry.key, entry.partition])));
  const occupied = new Set(keys.values());
  const count = snapshot.ring.length;
  const contents = [
    svg("svg", { id: "ring", viewBox: "-110 -110 220 220", role: "img", "aria-label": `${count} partitions` },
      [...snapshot.ring.keys()].map((partition) => drawPartition(snapshot, partition, occupied.has(partition))),
      svg("text", { y: -10 }, count),
      svg("text", { y: 8 }, count === 1 ? "partition" : "partitions")),
    [...keys].slice(0, RING_KEYS_MAX).map(([key, partition]) =>
      html("p", { class: "soft" }, html("code", {}, key), ` is in partition ${partition}`)),
    keys.size > RING_KEYS_MAX && html("p", { class: "soft" }, `and ${keys.size - RING_KEYS_MAX} more`),
  ];
  return html("article", { class: "card" },
    html("h2", {}, "Ring"),
    count > 0 ? contents : html("p", { class: "soft" }, "No node is running."));
}

/** Shows a key. The key is highlighted if it differs from its entry in `before`. */
function keyEntry(entry, before) {
  const isChanged = JSON.stringify(entry) !== JSON.stringify(before?.find((old) => old.key === entry.key));
  return html("div", { class: isChanged ? "entry changed" : "entry" },
    html("p", { class: "row" },
      html("b", { class: "grow" }, entry.key),
      entry.version_vector && html("code", { title: "Version vector" }, `[${entry.version_vector}]`)),
    entry.versions.map(({ value, version }) =>
      html("p", { class: "row version" },
        value === null ? html("i", { class: "grow" }, "tombstone") : html("span", { class: "grow" }, value || '""'),
        html("code", { title: "Version" }, version))));
}

function storeCard(snapshot, node, before) {
  const unreachable = Object.entries(node.members).filter(([, state]) => state === "suspect" || state === "down");
  const attributes = {
    class: `card store ${colorClass(snapshot, node.name)} ${node.state}`,
    "aria-label": `Store of ${node.name}`,
  };
  return html("article", attributes,
    html("h2", {}, `Node ${node.name} `, html("small", {}, nodeRemarks(node))),
    unreachable.length > 0 &&
      html("p", { class: "suspicion" }, `considers ${unreachable.map((member) => member.join(" ")).join(", ")}`),
    node.store.length === 0 && html("p", { class: "soft" }, "The store is empty."),
    node.store.map((entry) => keyEntry(entry, before?.store)),
    Object.entries(node.hints).map(([target, entries]) => [
      html("h3", {}, `Hints for ${target}`),
      entries.map((entry) => keyEntry(entry, before?.hints[target])),
    ]));
}

function drawStores(snapshot, previous) {
  const before = (node) => previous?.nodes.find((old) => old.name === node.name);
  fill($("stores"), presentNodes(snapshot).map((node) => storeCard(snapshot, node, before(node))), ringCard(snapshot));
}
