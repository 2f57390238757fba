// The web page. The parameter `device` of its URL names the copy in localStorage. `node` and `url` are the name and the URL of a node.

import createClient from "openapi-fetch";
import type { paths } from "./api.js";
import { NoteEditor } from "./editor.ts";
import { Notebook, textOf } from "./notes.ts";
import type { LocalStore } from "./sync.ts";

const RETRY_MS = 1000;
// The keystrokes within this time become one write.
const TYPING_MS = 300;

const parameters = new URLSearchParams(location.search);
const device = parameters.get("device") ?? "phone";
const baseUrl = parameters.get("url") ?? "http://127.0.0.1:8001";
const offline = document.querySelector<HTMLInputElement>("#offline")!;
const holdWrites = document.querySelector<HTMLInputElement>("#hold")!;
const list = document.querySelector("main")!;

const store: LocalStore = {
  get: (name) => localStorage.getItem(`${device}/${name}`) ?? undefined,
  set: (name, value) => localStorage.setItem(`${device}/${name}`, value),
  delete: (name) => localStorage.removeItem(`${device}/${name}`),
  keys: () => Object.keys(localStorage).flatMap((it) => (it.startsWith(`${device}/`) ? it.slice(device.length + 1) : [])),
};
const notebook = new Notebook(createClient<paths>({ baseUrl, fetch: fetchWithFaults }), store);
const editors = new WeakMap<Element, NoteEditor>();
/** The edited values that localStorage has refused, by note. They exist only in this window. */
const unsaved = new Map<string, string>();
let waiting = new AbortController();
let connection = "Connecting";

/** A held write keeps its old context, so it becomes a sibling of the writes that other devices make meanwhile. */
async function fetchWithFaults(request: Request): Promise<Response> {
  if (request.method !== "GET" && holdWrites.checked) {
    connection = "Holding a write";
    render();
    await new Promise((resolve) => holdWrites.addEventListener("change", resolve, { once: true }));
  }
  if (offline.checked) throw new Error("Offline");
  return fetch(request);
}

/** Shows the versions of a merge below the note, until the next merge or edit. */
function showMerge(id: string, siblings: string[], unsent?: string): void {
  render();
  const labelOf = (index: number) => (siblings.length > 1 ? `Sibling ${index + 1}` : "In the cluster");
  const versions = siblings.map((value, index) => ({ label: labelOf(index), value }));
  if (unsent !== undefined) versions.push({ label: `Unsent on the ${device}`, value: unsent });
  const element = (tag: string, textContent: string) => Object.assign(document.createElement(tag), { textContent });
  document.getElementById(`note-${id}`)?.querySelector("aside")!.replaceChildren(
    element("p", `Merged at ${new Date().toLocaleTimeString()} from these concurrent versions:`),
    ...versions.map(({ label, value }) => {
      const figure = document.createElement("figure");
      figure.append(element("figcaption", label), element("pre", textOf(value)));
      return figure;
    }),
  );
}

function afterLocalChange(): void {
  waiting.abort();
  render();
}

function saveEdits(): void {
  for (const [id, value] of unsaved) {
    try {
      notebook.put(id, value);
      unsaved.delete(id);
    } catch (error) {
      if (!(error instanceof DOMException)) throw error;
    }
  }
}

/** Returns a click handler that makes a change, and tells the user if the change fails. */
const changing = (change: () => void) => () => {
  const alert = document.querySelector("[role=alert]")!;
  try {
    change();
    alert.textContent = "";
  } catch (error) {
    alert.textContent = `The change was not saved: ${(error as Error).message}`;
  }
  afterLocalChange();
};

function createCard(id: string): HTMLElement {
  const card = document.querySelector("template")!.content.firstElementChild!.cloneNode(true) as HTMLElement;
  const [restore, remove] = card.querySelectorAll("button");
  card.id = `note-${id}`;
  const onEdit = (value: string) => {
    card.querySelector("aside")!.replaceChildren();
    unsaved.set(id, value);
    saveEdits();
    afterLocalChange();
  };
  editors.set(card, new NoteEditor(card.querySelector("textarea")!, onEdit));
  restore!.onclick = changing(() => notebook.edit(id, () => {}));
  remove!.onclick = changing(() => (notebook.delete(id), unsaved.delete(id)));
  return card;
}

function stateOf(id: string): string {
  if (unsaved.has(id)) return "Not saved: the browser's storage is full. Shorten or delete a note.";
  const { pending, refusal, isMissing } = notebook.get(id)!;
  return refusal ?? (isMissing ? "The cluster no longer has this note" : pending ? "Saved on this device" : "Synced");
}

function render(): void {
  const stored = notebook.ids().filter((id) => notebook.get(id)?.pending !== "delete");
  const ids = [...new Set([...stored, ...unsaved.keys()])].sort();
  for (const card of [...list.children]) if (!ids.includes(card.id.slice("note-".length))) card.remove();
  for (const [position, id] of ids.entries()) {
    const card = document.getElementById(`note-${id}`) ?? list.insertBefore(createCard(id), list.children[position] ?? null);
    const item = notebook.get(id);
    if (item) editors.get(card)!.merge(item.value);
    card.classList.toggle("unsaved", unsaved.has(id));
    card.classList.toggle("missing", item?.isMissing === true && !unsaved.has(id));
    card.querySelector("small")!.textContent = stateOf(id);
  }
  document.querySelector("output")!.textContent = connection;
}

document.title = document.querySelector("h1")!.textContent = `Notes on the ${device}`;
document.querySelector("#node")!.textContent = `This window uses node ${parameters.get("node") ?? "a"} at ${baseUrl}.`;
document.querySelector("button")!.onclick = changing(() => notebook.edit(`${Date.now()}-${crypto.randomUUID()}`, () => {}));
window.onbeforeunload = (event) => {
  if (unsaved.size > 0) event.preventDefault();
};
offline.onchange = afterLocalChange;
// Another window of the same device has changed the storage.
window.onstorage = notebook.onChange = render;
notebook.onMerge = showMerge;
render();

for (;;) {
  waiting = new AbortController();
  let pause = 0;
  try {
    saveEdits();
    await navigator.locks.request(device, () => notebook.sync());
    connection = "Caught up";
    render();
    await notebook.waitForChanges(waiting.signal);
  } catch (error) {
    const isEdited = error === waiting.signal.reason;
    if (!isEdited) connection = (error as Error).message;
    pause = isEdited ? TYPING_MS : RETRY_MS;
    render();
  }
  await new Promise((resolve) => setTimeout(resolve, pause));
}
