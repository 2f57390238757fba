import assert from "node:assert/strict";
import { afterEach, beforeEach, test } from "node:test";
import createClient from "openapi-fetch";
import type * as Y from "yjs";
import type { paths } from "./api.js";
import { Cluster } from "./cluster.ts";
import { Notebook } from "./notes.ts";

type Send = (request: Request) => Promise<Response>;

let cluster: Cluster, phoneStore: Map<string, string>, phone: Notebook, laptop: Notebook;

const connect = (node: "a" | "b" | "c", send: Send = fetch) => createClient<paths>({ baseUrl: cluster.nodes[node].http, fetch: send });
const append = (suffix: string) => (text: Y.Text) => text.insert(text.length, suffix);
const offline: Send = () => Promise.reject(new Error("offline"));
const losingWrites: Send = (request) => fetch(request).then((response) => (request.method === "GET" ? response : offline(request)));

/** Syncs both devices, and checks that they and a new device have exactly these notes. */
async function assertConverged(expected: Record<string, string>) {
  const devices = [phone, laptop, phone, new Notebook(connect("c"), new Map())];
  for (const device of devices) await device.sync();
  for (const device of devices) {
    const notes = device.ids().map((id) => [id, device.read(id)]);
    assert.deepEqual(Object.fromEntries(notes.filter(([, text]) => text !== undefined)), expected);
  }
}

beforeEach(async () => {
  cluster = await Cluster.start();
  phone = new Notebook(connect("a"), (phoneStore = new Map()));
  laptop = new Notebook(connect("b"), new Map());
  phone.edit("list", append("milk"));
  await assertConverged({ list: "milk" });
});

afterEach(() => cluster.stop());

test("ten conflicts of one added line each keep every line once", async () => {
  let expected = "milk";
  for (let round = 0; round < 10; round++) {
    phone.edit("list", append(`\neggs ${round}`));
    laptop.edit("list", (text) => text.insert(0, `tea ${round}\n`));
    await Promise.all([phone.sync(), laptop.sync()]);
    await assertConverged({ list: (expected = `tea ${round}\n${expected}\neggs ${round}`) });
  }
});

test("a device reads and edits offline, restarts, and sends 200 keystrokes as one write", async () => {
  phone.client = connect("a", offline);
  for (let count = 0; count < 200; count++) phone.edit("list", append("x"));
  await assert.rejects(phone.sync(), /offline/);
  const bodies: string[] = [];
  const recording: Send = async (request) => (bodies.push(await request.clone().text()), fetch(request));
  phone = new Notebook(connect("a", recording), phoneStore);
  const list = "milk" + "x".repeat(200);
  assert.equal(phone.read("list"), list);
  laptop.edit("new", append("tea"));

  await assertConverged({ list, new: "tea" });
  assert.ok(bodies.join("").length < 400, bodies.join("\n"));
});

test("a saved edit stays on the device after a sync through a node that has missed it", async () => {
  await cluster.run("partition a b | c");
  phone.edit("list", append(", eggs"));
  await phone.sync();
  await cluster.run("heal", "kill a");
  phone.client = connect("c");
  await assertConverged({ list: "milk, eggs" });
});

test("an edit during a write is kept, and wins over a concurrent delete", async () => {
  phone.client = connect("a", (request) => (request.method === "PUT" && phone.edit("list", append("!")), fetch(request)));
  phone.edit("list", append(", eggs"));
  await phone.sync();
  await laptop.sync();
  laptop.delete("list");
  await laptop.sync();
  phone.client = connect("a");
  await assertConverged({ list: "milk, eggs!" });
});

test("a write with a lost response does not undo a later delete", async () => {
  phone.client = connect("a", losingWrites);
  phone.edit("list", append(", eggs"));
  await assert.rejects(phone.sync(), /offline/);
  for (let count = 0; count < 10; count++) {
    laptop.edit("list", append("!"));
    await laptop.sync();
  }
  laptop.delete("list");
  await laptop.sync();
  phone.client = connect("c");
  await assertConverged({});
  assert.ok(phone.get("list")?.isMissing);
});

test("a put of an outdated value loses no edit", async () => {
  const outdated = phone.get("list")!.value;
  phone.edit("list", append(", eggs"));
  phone.put("list", outdated);
  await assertConverged({ list: "milk, eggs" });
});

test("no deleted unsent note, refused edit or invalid value blocks the other notes", async () => {
  await fetch(`${cluster.nodes.a.http}/v1/buckets/default/key?key=notes/invalid`, { method: "PUT", body: "hello" });
  phone.edit("draft", append("draft"));
  phone.delete("draft");
  phone.edit("large", append("x".repeat(800_000)));
  phone.edit("list", append("!"));
  await phone.sync();
  assert.ok(phone.get("large")?.refusal);
  phone.delete("large");
  await assertConverged({ list: "milk!" });
});

test("no edit is dropped after a restore into a new cluster", async () => {
  const backup = phone.get("list")!.value;
  phone.edit("list", append(", eggs"));
  phone.edit("recent", append("tea"));
  await phone.sync();
  phone.client = connect("a", losingWrites);
  phone.edit("list", append(", rice"));
  await assert.rejects(phone.sync(), /offline/);

  await cluster.stop();
  cluster = await Cluster.start();
  await fetch(`${cluster.nodes.a.http}/v1/buckets/default/key?key=notes/list`, { method: "PUT", body: backup });
  [phone.client, laptop.client] = [connect("a"), connect("b")];
  await assertConverged({ list: "milk, eggs, rice" });
  assert.ok(phone.get("recent")?.isMissing);
  phone.edit("recent", () => {});
  await assertConverged({ list: "milk, eggs, rice", recent: "tea" });
});
