// The dashboard: an ordinary HTTP client of the gateway that served it. Response data is inserted only as
// text, never as HTML.

const REFRESH_MS = 2000;
const WINDOW_MS = 60_000;
const $ = (id) => document.getElementById(id);

function element(tag, properties, ...children) {
  const made = Object.assign(document.createElement(tag), properties);
  made.append(...children);
  return made;
}

function shape(tag, attributes, ...children) {
  const made = document.createElementNS($("ring").namespaceURI, tag);
  for (const [name, value] of Object.entries(attributes)) made.setAttribute(name, value);
  made.append(...children);
  return made;
}

function fill(id, rows, otherwise) {
  const made = rows.map((cells) => element("tr", {}, ...cells.map((cell) => element("td", {}, cell))));
  $(id).replaceChildren(...(made.length ? made : [element("tr", {}, element("td", { colSpan: 5 }, otherwise))]));
}

const marked = (isBad, text) => element("span", { className: isBad ? "bad" : "" }, text);
const count = (number) => number?.toLocaleString("en") ?? "?";
const time = (ms) => (ms < 1000 ? `${+ms.toPrecision(3)} ms` : `${+(ms / 1000).toFixed(1)} s`);
const color = (index) => `hsl(${(210 + index * 137.5) % 360} 58% 52%)`;

/** Fetches `path` with the stored token. Throws on any error response except `no-value`. */
async function request(path, { headers = {}, ...options } = {}) {
  if (sessionStorage.token) headers = { ...headers, Authorization: `Bearer ${sessionStorage.token}` };
  const response = await fetch(path, { headers, signal: AbortSignal.timeout(10_000), ...options });
  if (response.status < 400) return response;
  if ([401, 403].includes(response.status)) $("login").hidden = false;
  const problem = await response.json();
  if (problem.code === "no-value") return response;
  throw new Error(`${problem.detail}. ${problem.hint}`);
}

function showRing(ring, states) {
  const partitions = ring.owners.length;
  const width = 48 / ring.n;
  const arcs = ring.members.map(() => "");
  ring.owners.forEach((owners, partition) => owners.forEach((owner, rank) => {
    const radius = 98 - (rank + 0.5) * width;
    const point = (at) => [Math.sin, (x) => -Math.cos(x)].map((f) => (radius * f(2 * Math.PI * at / partitions)).toFixed(2));
    // Draw each partition as two arcs, because a single SVG arc cannot form a full circle.
    arcs[owner] += `M${point(partition)}` + [0.5, 1].map((part) => `A${radius},${radius} 0 0 1 ${point(partition + part)}`).join("");
  }));
  const paths = ring.members.map((name, index) => shape(
    "path",
    { d: arcs[index], stroke: color(index), "stroke-width": width - 1.5, opacity: states.get(name) === "alive" ? 1 : 0.15 },
    shape("title", {}, name),
  ));
  $("ring").replaceChildren(...paths, shape("text", { y: -2 }, `${partitions} partitions`), shape("text", { y: 13 }, `N = ${ring.n}`));
}

function showStatus(status, ring, states) {
  $("about").textContent = `cluster ${status.cluster ?? "not yet formed"}, epoch ${status.epoch}, reported by ${status.member}`;
  fill("members", status.members.map(({ name, standing, partitions, holds }) => {
    const swatch = element("span", { className: "swatch" });
    if (ring.members.includes(name)) swatch.style.background = color(ring.members.indexOf(name));
    const state = states.get(name) === "alive" && !holds ? "not responding" : states.get(name) ?? "unknown";
    const is = marked(state !== "alive", standing === "member" ? state : `${state}, ${standing}`);
    return [element("span", {}, swatch, name), is, count(partitions), count(holds?.keys), count(holds?.hints)];
  }), "none");
  Object.assign($("moved"), { hidden: !status.moving, max: status.moving || 1, value: status.moved });
  const few = status.under_replicated ? [`${status.under_replicated} partitions are under-replicated`] : [];
  const lines = [...status.under_way, ...[...few, ...status.obstacles].map((text) => marked(true, text))];
  $("moves").replaceChildren(...(lines.length ? lines : ["No changes are in progress, and there are no warnings."]).map((line) => element("li", {}, line)));
  fill("staleness", status.staleness.map(({ bucket, level, verdicts: { fresh, stale, unverified, oldest_ms } }) => {
    const reads = fresh + stale + unverified;
    const share = (part) => `${+(100 * part / reads).toPrecision(3)} %`;
    return [`${bucket}, ${level}`, count(reads), share(stale), stale ? time(oldest_ms) : "–", share(unverified)];
  }), "no reads yet");
}

/** Snapshots of the latency histograms over the last minute. Each maps a request type to its buckets. */
const past = [];

function showLatency(metrics) {
  const buckets = new Map();
  const lines = /^chinwag_(http_)?request_duration_seconds_bucket\{\w+="(get|put|delete|register_\w+)",le="(.+)"\} (\d+)$/gm;
  for (const [, http, type, bound, soFar] of metrics.matchAll(lines)) {
    const name = type.replace("_", " ") + (http ? " over HTTP" : "");
    buckets.set(name, [...(buckets.get(name) ?? []), { ms: 1000 * bound, soFar: +soFar }]);
  }
  past.push({ at: Date.now(), buckets });
  while (past[1]?.at < Date.now() - WINDOW_MS) past.shift();
  const before = past[0].at < Date.now() - WINDOW_MS ? past[0].buckets : null;
  $("window").textContent = `The table counts requests that this process served ${before ? "in the last minute" : "since it started"}.`;
  fill("latency", [...buckets].flatMap(([name, all]) => {
    const counts = all.map((it, index) => it.soFar - (before?.get(name)[index].soFar ?? 0));
    const within = (share) => `≤ ${time(all[counts.findIndex((it) => it >= share * counts.at(-1))].ms)}`;
    return counts.at(-1) > 0 ? [[name, count(counts.at(-1)), within(0.5), within(0.99)]] : [];
  }), "no requests");
}

const offered = new Set();

async function refresh() {
  try {
    const json = async (name) => (await request(`v1/${name}`)).json();
    const [status, ring, { members }, { buckets }] = await Promise.all(["status", "ring", "members", "buckets"].map(json));
    const states = new Map(members.map((it) => [it.name, it.state]));
    showRing(ring, states);
    showStatus(status, ring, states);
    showLatency(await (await request("metrics")).text());
    for (const { name, kind } of buckets.filter((it) => !offered.has(it.name))) {
      offered.add(name);
      $("buckets").append(element("option", { value: name }, kind));
    }
    $("trouble").hidden = true;
  } catch (error) {
    const text = `Cannot refresh the dashboard: ${error.message}`;
    if ($("trouble").textContent !== text) $("trouble").textContent = text;
    $("trouble").hidden = false;
    past.length = 0;
  }
  document.body.classList.toggle("outdated", !$("trouble").hidden);
}

/** Returns the values in the response to a get, each with its bytes and a label for its dot or version. */
async function valuesOf(response) {
  if (response.status === 404) return [];
  if (response.status === 200) {
    const dot = response.headers.get("Chinwag-Dot");
    const clock = dot ? `dot ${dot}` : `version ${JSON.parse(response.headers.get("ETag"))}`;
    return [{ clock, bytes: new Uint8Array(await response.arrayBuffer()) }];
  }
  return (await response.json()).siblings.map(({ dot, value, value_base64 }) => ({
    clock: `dot ${dot}`,
    bytes: value_base64 ? Uint8Array.from(atob(value_base64), (it) => it.charCodeAt()) : new TextEncoder().encode(value),
  }));
}

/** Decodes `bytes` as UTF-8. Returns null if they are not valid UTF-8. */
function textOf(bytes) {
  try {
    return new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(bytes);
  } catch {
    return null;
  }
}

/** Wraps the async function `work` in an event handler that shows any error on the page. */
const attempt = (work) => (event) => {
  event.preventDefault();
  work().catch((error) => $("found").replaceChildren(marked(true, error.message)));
};

async function inspect(bucket, key) {
  $("siblings").replaceChildren();
  $("reconcile").hidden = true;
  const path = `v1/buckets/${encodeURIComponent(bucket)}/keys/${encodeURIComponent(key)}`;
  const response = await request(`${path}?staleness`);
  const [context, tag, staleness] = ["Chinwag-Context", "ETag", "Chinwag-Staleness"].map((it) => response.headers.get(it));
  // These headers make a put replace only the values shown here, and no later write.
  let headers = context ? { "Chinwag-Context": context } : {};
  if (tag) headers = { "If-Match": tag };
  else if (!context && !staleness) headers = { "If-None-Match": "*" }; // The key is a register without a value.
  const put = async (body) => {
    await request(path, { method: "PUT", headers, body });
    await inspect(bucket, key);
    $("found").focus();
  };
  const values = await valuesOf(response);
  const has = ["no value", "one value"][values.length] ?? `${values.length} siblings`;
  $("found").textContent = `${key} has ${has}${staleness ? ` (${staleness})` : ""}.`;
  $("siblings").replaceChildren(...values.map(({ clock, bytes }, index) => element(
    "li",
    {},
    element("small", {}, `${clock}, ${bytes.length} bytes`),
    element("pre", {}, textOf(bytes) ?? Array.from(bytes.slice(0, 256), (it) => it.toString(16).padStart(2, "0")).join(" ")),
    values.length > 1 ? element("button", { onclick: attempt(() => put(bytes)) }, `Keep only sibling ${index + 1}`) : "",
  )));
  $("merged").value = values.flatMap((it) => textOf(it.bytes) ?? []).join("\n");
  Object.assign($("reconcile"), { hidden: false, onsubmit: attempt(() => put($("merged").value)) });
}

$("inspect").onsubmit = attempt(() => inspect($("bucket").value, $("key").value));
$("login").onsubmit = attempt(() => {
  sessionStorage.token = $("token").value.trim();
  $("login").reset();
  $("login").hidden = true;
  return refresh();
});

for (;;) {
  // A status request queries every node, so skip the refresh while the page is hidden.
  if (!document.hidden) await refresh();
  await new Promise((resolve) => setTimeout(resolve, REFRESH_MS));
}
