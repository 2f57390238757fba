// The key browser: lists keys, shows a key's values and its versions on each replica, and resolves siblings.

import { $, colored, element, fillTable, getJson, request } from "./common.js";

const PAGE_KEYS = 20;
const HEX_BYTES_MAX = 256;

const bucketKinds = new Map();
const bucketPath = (bucket) => `v1/buckets/${encodeURIComponent(bucket)}`;
const hex = (byte) => byte.toString(16).padStart(2, "0");
const percentEncode = (bytes) => Array.from(bytes, (byte) => `%${hex(byte)}`).join("");

/** Returns the bytes of a string, or of an object with the field `base64`. */
function bytesOf(data) {
  if (typeof data === "string") return new TextEncoder().encode(data);
  return Uint8Array.from(atob(data.base64), (character) => character.charCodeAt());
}

/** Decodes `bytes` as UTF-8. Returns null if they are not valid UTF-8. */
function textOf(bytes) {
  try {
    return new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(bytes);
  } catch {
    return null;
  }
}

const display = (bytes) => textOf(bytes) ?? Array.from(bytes.slice(0, HEX_BYTES_MAX), hex).join(" ");

/** Wraps the async function `action` in an event handler that shows any error on the page. */
const handler = (action) => (event) => {
  event.preventDefault();
  action().catch((error) => $("found").replaceChildren(colored("bad", error.message)));
};

/** Returns the siblings in the response to a get, each with a label and its bytes, which are null for a delete. */
async function siblingsOf(response) {
  if (response.status === 404) return [];
  const { siblings, version, members, fields } = await response.json();
  if (members ?? fields) return [{ label: members ? "set" : "hash", bytes: bytesOf(JSON.stringify(members ?? fields)) }];
  return siblings.map(({ dot, written_at_ms, value }) => ({
    label: dot ? `dot ${dot}, written at ${new Date(written_at_ms).toISOString()}` : `version ${version}`,
    bytes: value === null ? null : bytesOf(value),
  }));
}

/** Returns the headers that make a write replace only the values in `response`, and no later write. */
function replacementHeaders({ headers }) {
  if (headers.get("ETag")) return { "If-Match": headers.get("ETag") };
  if (headers.get("Chinwag-Context")) return { "Chinwag-Context": headers.get("Chinwag-Context") };
  // Only a register has no staleness verdict.
  return headers.has("Chinwag-Staleness") ? {} : { "If-None-Match": "*" };
}

function showReplicas({ partition, replicas }, kind) {
  const lines = (dots) => element("code", {}, dots.join("\n") || "none");
  const row = ({ name, state }) => {
    if (!state) return [name, kind === "register" ? "–" : colored("bad", "not responding"), "–"];
    return [
      name,
      kind === "typed" ? "–" : lines([...state.siblings, ...state.tombstones.map((dot) => `${dot} (deleted)`)]),
      lines([...state.version_vector, ...state.extra_dots.map((dot) => `+ ${dot}`)]),
    ];
  };
  const distinct = new Set(replicas.filter(({ state }) => state).map(({ state }) => state.siblings.join()));
  $("partition").replaceChildren(`Partition ${partition}. `, distinct.size > 1 ? colored("warning", "The replicas have different values.") : "");
  fillTable("replicas", replicas.map(row), "no replicas");
  $("placement").hidden = false;
}

async function inspect(bucket, key) {
  $("siblings").replaceChildren();
  $("found").replaceChildren();
  $("reconcile").hidden = $("placement").hidden = true;
  // The replicas are read first, because the get may repair them.
  const replicas = await getJson(`${bucketPath(bucket)}/replicas?key=${percentEncode(key)}`);
  showReplicas(replicas, bucketKinds.get(bucket));

  const path = `${bucketPath(bucket)}/key?key=${percentEncode(key)}`;
  const response = await request(`${path}&staleness`);
  const siblings = await siblingsOf(response);
  const write = async (body) => {
    await request(path, { method: body === null ? "DELETE" : "PUT", headers: replacementHeaders(response), body });
    await inspect(bucket, key);
    $("found").focus();
  };
  const contents = ["no value", "one value"][siblings.length] ?? `${siblings.length} siblings`;
  const staleness = response.headers.get("Chinwag-Staleness");
  $("found").textContent = `${display(key)} has ${contents}${staleness ? ` (${staleness})` : ""}.`;
  $("siblings").replaceChildren(...siblings.map(({ label, bytes }, index) => element(
    "li",
    {},
    element("small", {}, bytes ? `${label}, ${bytes.length} bytes` : label),
    bytes ? element("pre", {}, display(bytes)) : element("p", { className: "warning" }, "A concurrent write deleted the key."),
    siblings.length > 1 ? element("button", { onclick: handler(() => write(bytes)) }, `Keep only sibling ${index + 1}`) : "",
  )));
  $("merged").value = siblings.flatMap(({ bytes }) => (bytes && textOf(bytes)) ?? []).join("\n");
  // A put would turn a set or a hash into a string.
  $("reconcile").hidden = bucketKinds.get(bucket) === "typed";
  $("reconcile").onsubmit = handler(() => write($("merged").value));
}

async function list(bucket, prefix, after) {
  const position = after ? `&after=${percentEncode(bytesOf(after))}` : "";
  const page = await getJson(`${bucketPath(bucket)}/keys?limit=${PAGE_KEYS}&prefix=${encodeURIComponent(prefix)}${position}`);
  const button = (className, label, action) => element("button", { className, onclick: handler(action) }, label);
  $("keys").replaceChildren(...page.keys.map(bytesOf).map((key) => button("key", display(key), () => inspect(bucket, key))));
  if (page.next) $("keys").append(button("", "Next page", () => list(bucket, prefix, page.next)));
  if (!page.complete) $("keys").append(colored("warning", `The list is incomplete: ${page.detail}`));
  if (!$("keys").hasChildNodes()) $("keys").append("No keys were found.");
}

export function showBuckets(buckets) {
  // Replacing the options would close the list while the user chooses from it.
  if (buckets.length === bucketKinds.size && buckets.every(({ name, kind }) => bucketKinds.get(name) === kind)) return;
  bucketKinds.clear();
  for (const { name, kind } of buckets) bucketKinds.set(name, kind);
  $("buckets").replaceChildren(...buckets.map(({ name, kind }) => element("option", { value: name }, kind)));
}

$("inspect").onsubmit = handler(() => inspect($("bucket").value, bytesOf($("key").value)));
$("list").onclick = handler(() => list($("bucket").value, $("key").value));
