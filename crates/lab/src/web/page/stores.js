// The cards that show the ring and each node's store.

const RING_OUTER_RADIUS = 86;
const RING_THICKNESS = 42;
const RING_KEYS_MAX = 4;
/** The number of styles that tell the values of differing replicas apart. */
const VARIANT_COUNT = 3;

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

/**
 * Shows a key. The key is highlighted if it differs from its entry in `before`. `groups` holds the key's replicas,
 * grouped by their values, if those differ. `node` is the node whose store has the entry.
 */
function keyEntry(entry, before, groups = [], node) {
  const old = before?.find((candidate) => candidate.key === entry.key);
  const isChanged = entry.versions.length > 0 && JSON.stringify(entry) !== JSON.stringify(old);
  const group = groups.findIndex((replicas) => replicas.includes(node));
  const others = groups.filter((_, index) => index !== group).flat().sort();
  const classes = ["entry", isChanged && "changed", group >= 0 && `differs variant-${group % VARIANT_COUNT}`];
  return html("div", { class: classes.filter(Boolean).join(" ") },
    html("p", { class: "row" },
      html("b", { class: "grow" }, entry.key),
      entry.version_vector && html("code", { title: "Version vector" }, `[${entry.version_vector}]`)),
    entry.versions.length === 0 && html("p", { class: "version" }, html("i", {}, "missing")),
    entry.versions.map(({ value, version }) =>
      html("p", { class: "row version" },
        value === null ? html("i", { class: "grow" }, "tombstone") : html("span", { class: "grow" }, value || '""'),
        html("code", { title: "Version" }, version))),
    group >= 0 && html("p", { class: "difference" }, `differs from ${others.join(", ")}`));
}

/** Returns the node's keys, and an entry without versions for each key that only other replicas have. */
function storeEntries(snapshot, node) {
  const isMissing = ([key, groups]) => groups.flat().includes(node.name) && !node.store.some((it) => it.key === key);
  const missing = Object.entries(snapshot.differences).filter(isMissing).map(([key]) => ({ key, versions: [] }));
  return [...node.store, ...missing].sort((a, b) => (a.key < b.key ? -1 : 1));
}

function storeCard(snapshot, node, before) {
  const unreachable = Object.entries(node.members).filter(([, state]) => state === "suspect" || state === "down");
  const attributes = {
    class: `card store ${colorClass(snapshot, node.name)} ${node.state}`,
    "aria-label": `Store of ${node.name}`,
  };
  const entries = storeEntries(snapshot, node);
  const differences = new Map(Object.entries(snapshot.differences));
  return html("article", attributes,
    html("h2", {}, `Node ${node.name} `, html("small", {}, nodeRemarks(node))),
    unreachable.length > 0 &&
      html("p", { class: "suspicion" }, `considers ${unreachable.map((member) => member.join(" ")).join(", ")}`),
    entries.length === 0 && html("p", { class: "soft" }, "The store is empty."),
    entries.map((entry) => keyEntry(entry, before?.store, differences.get(entry.key), node.name)),
    Object.entries(node.hints).map(([target, hints]) => [
      html("h3", {}, `Hints for ${target}`),
      hints.map((entry) => keyEntry(entry, before?.hints[target])),
    ]));
}

function drawStores(snapshot, previous) {
  const before = (node) => previous?.nodes.find((old) => old.name === node.name);
  fill($("stores"), presentNodes(snapshot).map((node) => storeCard(snapshot, node, before(node))), ringCard(snapshot));
}
