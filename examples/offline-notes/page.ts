// The web page. The parameter `device` of its URL names the copy in localStorage, and `node` is the URL of a node.

import { simpleDiffString } from "lib0/diff";
import createClient from "openapi-fetch";
import type { paths } from "./api.js";
import { Notebook } from "./notes.js";
import type { LocalStore } from "./sync.js";

const RETRY_MS = 1000;
// The keystrokes within this time become one write.
const TYPING_MS = 300;

const parameters = new URLSearchParams(location.search);
const device = parameters.get("device") ?? "phone";
const offline = document.querySelector("input")!;
const list = document.querySelector("main")!;

const store: LocalStore = {
  get: (name) => localStorage.getItem(`${device}/${name}`) ?? undefined,
  set: (name, value) => localStorage.setItem(`${device}/${name}`, value),
  delete: (name) => localStorage.removeItem(`${device}/${name}`),
  keys: () => Object.keys(localStorage).flatMap((it) => (it.startsWith(`${device}/`) ? it.slice(device.length + 1) : [])),
};
const client = createClient<paths>({
  baseUrl: parameters.get("node") ?? "http://127.0.0.1:8001",
  fetch: (request) => (offline.checked ? Promise.reject(new Error("Offline")) : fetch(request)),
});
const notebook = new Notebook(client, store);
let waiting = new AbortController();
let connection = "Connecting";

function afterLocalChange(): void {
  waiting.abort();
  render();
}

function createCard(id: string): HTMLElement {
  const card = document.querySelector("template")!.content.firstElementChild!.cloneNode(true) as HTMLElement;
  const area = card.querySelector("textarea")!;
  const [restore, remove] = card.querySelectorAll("button");
  card.id = `note-${id}`;
  area.oninput = () => {
    notebook.edit(id, (text) => {
      const { index, remove, insert } = simpleDiffString(text.toString(), area.value);
      text.delete(index, remove);
      text.insert(index, insert);
    });
    afterLocalChange();
  };
  restore!.onclick = () => (notebook.edit(id, () => {}), afterLocalChange());
  remove!.onclick = () => (notebook.delete(id), afterLocalChange());
  return card;
}

function render(): void {
  const ids = notebook.ids().filter((id) => notebook.get(id)?.pending !== "delete");
  for (const card of [...list.children]) if (!ids.includes(card.id.slice("note-".length))) card.remove();
  for (const [position, id] of ids.entries()) {
    const card = document.getElementById(`note-${id}`) ?? list.insertBefore(createCard(id), list.children[position] ?? null);
    const { pending, refusal, isMissing } = notebook.get(id)!;
    const area = card.querySelector("textarea")!;
    const { index, remove, insert } = simpleDiffString(area.value, notebook.read(id) ?? "");
    // Replacing only the changed range keeps the user's cursor in place.
    if (remove || insert) area.setRangeText(insert, index, index + remove, "preserve");
    card.classList.toggle("missing", isMissing === true);
    const state = isMissing ? "The cluster no longer has this note" : pending ? "Saved on this device" : "Synced";
    card.querySelector("small")!.textContent = refusal ?? state;
  }
  document.querySelector("output")!.textContent = connection;
}

document.title = document.querySelector("h1")!.textContent = `Notes on the ${device}`;
document.querySelector("button")!.onclick = () => {
  notebook.edit(`${Date.now()}-${crypto.randomUUID()}`, () => {});
  afterLocalChange();
};
offline.onchange = afterLocalChange;
// Another window of the same device has changed the storage.
window.onstorage = notebook.onChange = render;
render();

for (;;) {
  waiting = new AbortController();
  let pause = 0;
  try {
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
