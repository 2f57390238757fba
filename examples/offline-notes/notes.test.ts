import assert from "node:assert/strict";
import { afterEach, beforeEach, test } from "node:test";
import createClient from "openapi-fetch";
import type * as Y from "yjs";
import type { paths } from "./api.js";
import { Cluster } from "./cluster.js";
import { Notebook } from "./notes.js";

let cluster: Cluster, phone: Notebook, laptop: Notebook;

const connect = (node: "a" | "b", send = fetch) => createClient<paths>({ baseUrl: cluster.nodes[node].http, fetch: send });
const append = (suffix: string) => (text: Y.Text) => text.insert(text.length, suffix);
const offline: typeof fetch = () => Promise.reject(new Error("offline"));
const losingResponses: typeof fetch = (request) => fetch(request).then(() => offline(request));

/** Checks that the cluster stores the note as one sibling with this text. */
async function assertStored(text: string) {
  const params = { path: { bucket: "default" }, query: { key: "notes/list", consistency: "all" as const } };
  const { data } = await connect("a").GET("/v1/buckets/{bucket}/key", { params });
  assert.deepEqual([data?.siblings.length, (await new Notebook(connect("b")).read("list"))?.text], [1, text]);
}

// Both devices have read the note "milk". The network then separates their nodes.
beforeEach(async () => {
  cluster = await Cluster.start();
  [phone, laptop] = [new Notebook(connect("a")), new Notebook(connect("b"))];
  phone.edit("list", append("milk"));
  await phone.sync();
  await cluster.run("settle");
  await laptop.read("list");
  await cluster.run("partition a | b c");
});

afterEach(() => cluster.stop());

test("ten conflicts of one added line each keep every line once", async () => {
  let expected = "milk";
  for (let round = 0; round < 10; round++) {
    phone.edit("list", append(`\neggs ${round}`));
    laptop.edit("list", (text) => text.insert(0, `tea ${round}\n`));
    await Promise.all([phone.sync(), laptop.sync()]);
    await cluster.run("heal", "settle");
    expected = `tea ${round}\n${expected}\neggs ${round}`;
    for (const device of [phone, laptop]) assert.equal((await device.read("list"))?.text, expected);
  }
  laptop.edit("list", append("!"));
  await laptop.sync();
  await assertStored(`${expected}!`);
});

test("neither a discarded unsaved note nor a refused edit blocks the queue", async () => {
  phone.discard("never edited");
  phone.edit("unsent", append("draft"));
  phone.discard("unsent");
  phone.edit("large", append("x".repeat(800_000)));
  phone.discard("large");

  assert.equal(await phone.read("unsent"), undefined);
  assert.deepEqual([phone.queue, phone.refused.map(({ id }) => id)], [[], ["large"]]);
});

test("an edit during a read is kept", async () => {
  const reading = phone.read("list");
  phone.edit("list", append(", eggs"));
  assert.equal((await reading)?.text, "milk, eggs");
});

test("an edit survives a concurrent delete, and the user learns of the delete", async () => {
  phone.edit("list", append(", eggs"));
  laptop.discard("list");
  await phone.sync();
  assert.equal(await laptop.read("list"), undefined);
  await cluster.run("heal", "settle");

  const note = await laptop.read("list");
  assert.deepEqual([note?.text, note?.survivedDelete], ["milk, eggs", true]);
});

test("edits that were queued offline replace each other", async () => {
  phone.client = connect("a", offline);
  phone.edit("list", append(", eggs"));
  phone.edit("list", (text) => text.insert(6, "6 "));
  await assert.rejects(phone.sync(), /offline/);
  phone.client = connect("a");
  await phone.sync();
  await cluster.run("heal", "settle");

  await assertStored("milk, 6 eggs");
});

test("an edit that is sent to both sides of a network partition is one sibling", async () => {
  phone.client = connect("a", losingResponses);
  phone.edit("list", append(", eggs"));
  await assert.rejects(phone.sync(), /offline/);
  phone.client = connect("b");
  await phone.sync();
  await cluster.run("heal", "settle");

  await assertStored("milk, eggs");
});
