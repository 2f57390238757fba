// The key browser: lists keys, shows a key's values and its versions on each replica, and resolves siblings.

import { $, colored, element, fillTable, getJson, prose, request } from "./common.js";

const PAGE_KEYS = 20;
const HEX_BYTES_MAX = 256;

/** The latest lookup of a key and the latest listing. The page ignores the responses to earlier ones. */
let currentLookup, currentListing;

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

const display = (bytes) =>
  textOf(bytes) ?? Array.from(bytes.slice(0, HEX_BYTES_MAX), hex).join(" ") + (bytes.length > HEX_BYTES_MAX ? " …" : "");

/** Wraps the async function `action` in an event handler that shows any error on the page. */
const handler = (action) => (event) => {
  event.preventDefault();
  $("key-error").replaceChildren();
  action().catch((error) => $("key-error").replaceChildren(colored("bad", error.message)));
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

/** Reads a key. Returns the response's headers, the siblings, and the milliseconds until the key expires or null. */
async function read(path) {
  const response = await request(`${path}&staleness`);
  return { headers: response.headers, siblings: await siblingsOf(response), ttlMs: response.headers.get("Chinwag-TTL-Ms") };
}

/** Returns the headers that make a write replace only the values of the read with `headers`, and no later write. */
function replacementHeaders(headers, kind) {
  if (headers.get("ETag")) return { "If-Match": headers.get("ETag") };
  if (headers.get("Chinwag-Context")) return { "Chinwag-Context": headers.get("Chinwag-Context") };
  return kind === "register" ? { "If-None-Match": "*" } : {};
}

/** Replaces the siblings `shown` with `body`, or deletes them if `body` is null. The key keeps its expiry. */
async function replace(path, kind, shown, body) {
  // The second read gives the time to live that remains now. It also finds an expiry, and an earlier attempt at this write.
  const { headers, siblings, ttlMs } = await read(path);
  const versions = (list) => list.map(({ label }) => label).join();
  if (versions(siblings) !== versions(shown)) throw new Error("The key has changed since it was read, so nothing was written. Get the key again.");
  // Only a new key takes the bucket's time to live.
  const ttl = body === null || siblings.length === 0 ? "" : `&ttl=${ttlMs ? `${ttlMs}ms` : "off"}`;
  await request(path + ttl, { method: body === null ? "DELETE" : "PUT", headers: replacementHeaders(headers, kind), body });
}

/** Returns the reason why the text area cannot edit the values, or null if it can. */
function editRefusal(kind, texts) {
  // A put would turn a set or a hash into a string, and would discard the concurrent increments of a counter.
  if (kind === "typed") return "This page does not change the keys of a typed bucket.";
  // A text area changes each carriage return to a line feed.
  const isEditable = texts.every((text) => text !== null && !text.includes("\r"));
  return isEditable ? null : "This page cannot edit a value that is binary or has carriage returns. Use `chinwag put`.";
}

function expiryNote({ siblings, ttlMs }) {
  if (siblings.length === 0) return "";
  const expiry = ttlMs ? `expires at ${new Date(Date.now() + Number(ttlMs)).toISOString()}` : "does not expire";
  if (siblings.length === 1) return `The key ${expiry}. A write on this page does not change that.`;
  return `The longest-lived sibling ${expiry}. The same will apply to the value that you keep or put.`;
}

function showReplicas({ partition, kind, replicas, values_differ }) {
  const lines = (dots) => element("code", {}, dots.join("\n") || "none");
  const row = ({ name, state }) => {
    if (!state) return [name, kind === "register" ? "–" : colored("bad", "not responding"), "–"];
    return [
      name,
      kind === "typed" ? "–" : lines([...state.siblings, ...state.tombstones.map((dot) => `${dot} (deleted)`)]),
      lines([...state.version_vector, ...state.extra_dots.map((dot) => `+ ${dot}`)]),
    ];
  };
  $("partition").replaceChildren(`Partition ${partition}. `, values_differ ? colored("warning", "The replicas have different values.") : "");
  fillTable("replicas", replicas.map(row), "no replicas");
  $("placement").hidden = false;
}

/** Removes the key that is shown or being looked up, and with it every control that writes. */
function closeKey() {
  currentLookup = null;
  for (const id of ["found", "siblings", "editor-note"]) $(id).replaceChildren();
  $("reconcile").hidden = $("placement").hidden = true;
}

/** Shows the siblings of a read, with controls that pass the new value to `write`. */
function showValues(key, kind, result, write) {
  const { headers, siblings } = result;
  const contents = ["no value", "one value"][siblings.length] ?? `${siblings.length} siblings`;
  const staleness = headers.get("Chinwag-Staleness");
  $("found").textContent = `${display(key)} has ${contents}${staleness ? ` (${staleness})` : ""}.`;
  $("siblings").replaceChildren(...siblings.map(({ label, bytes }, index) => element(
    "li",
    {},
    element("small", {}, bytes ? `${label}, ${bytes.length} bytes` : label),
    bytes ? element("pre", {}, display(bytes)) : element("p", { className: "warning" }, "A concurrent write deleted the key."),
    siblings.length > 1 ? element("button", { onclick: handler(() => write(bytes)) }, `Keep only sibling ${index + 1}`) : "",
  )));

  const texts = siblings.filter(({ bytes }) => bytes).map(({ bytes }) => textOf(bytes));
  const refusal = editRefusal(kind, texts);
  $("editor-note").replaceChildren(...prose([refusal, kind !== "typed" && expiryNote(result)].filter(Boolean).join(" ")));
  $("editor").disabled = false;
  if (refusal) return;
  const original = texts.join("\n");
  const enablePut = () => ($("put").disabled = siblings.length < 2 && $("merged").value === original);
  $("merged").value = original;
  $("merged").oninput = enablePut;
  enablePut();
  $("reconcile").onsubmit = handler(() => write($("merged").value));
  $("reconcile").hidden = false;
}

async function inspect(bucket, key) {
  closeKey();
  const lookup = (currentLookup = Symbol());
  const isCurrent = () => currentLookup === lookup;
  // The fields always name the key that a write changes. The key field stays empty if it cannot hold the key.
  $("bucket").value = bucket;
  $("key").value = textOf(key) ?? "";
  if ($("key").value !== textOf(key)) $("key").value = "";

  const path = `${bucketPath(bucket)}/key?key=${percentEncode(key)}`;
  try {
    // The replicas are read first, because the get may repair them.
    const replicas = await getJson(`${bucketPath(bucket)}/replicas?key=${percentEncode(key)}`);
    if (!isCurrent()) return;
    showReplicas(replicas);
    const result = await read(path);
    if (!isCurrent()) return;
    showValues(key, replicas.kind, result, async (body) => {
      if ($("editor").disabled) return;
      $("editor").disabled = true;
      try {
        await replace(path, replicas.kind, result.siblings, body);
      } catch (error) {
        if (isCurrent()) $("editor").disabled = false;
        throw new Error(`${display(key)}: ${error.message}`);
      }
      if (!isCurrent()) return;
      $("found").focus();
      await inspect(bucket, key);
    });
  } catch (error) {
    if (isCurrent()) throw error;
  }
}

async function list(bucket, prefix, after) {
  const listing = (currentListing = Symbol());
  const position = after ? `&after=${percentEncode(bytesOf(after))}` : "";
  const page = await getJson(`${bucketPath(bucket)}/keys?limit=${PAGE_KEYS}&prefix=${encodeURIComponent(prefix)}${position}`);
  if (currentListing !== listing) return;
  const button = (className, label, action) => element("button", { className, onclick: handler(action) }, label);
  $("keys").replaceChildren(...page.keys.map(bytesOf).map((key) => button("key", display(key), () => inspect(bucket, key))));
  if (page.next) $("keys").append(button("", "Next page", () => list(bucket, prefix, page.next)));
  if (!page.complete) $("keys").append(colored("warning", `The list is incomplete: ${page.detail}`));
  if (!$("keys").hasChildNodes()) $("keys").append("No keys were found.");
}

export function showBuckets(buckets) {
  const options = buckets.map(({ name, kind }) => element("option", { value: name }, kind));
  const shown = $("buckets").children;
  // Replacing the options would close the list while the user chooses from it.
  if (options.length !== shown.length || options.some((option, index) => !option.isEqualNode(shown[index]))) $("buckets").replaceChildren(...options);
}

$("key").oninput = closeKey;
$("bucket").oninput = () => {
  closeKey();
  currentListing = null;
  $("keys").replaceChildren();
};
$("inspect").onsubmit = handler(() => inspect($("bucket").value, bytesOf($("key").value)));
$("list").onclick = handler(() => list($("bucket").value, $("key").value));
