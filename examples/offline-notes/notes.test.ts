import assert from "node:assert/strict";
import { afterEach, beforeEach, test } from "node:test";
import createClient from "openapi-fetch";
import type { paths } from "./api.js";
import { Cluster } from "./cluster.js";
import { Notebook } from "./notes.js";

let cluster: Cluster, phone: Notebook, laptop: Notebook;

const connect = (node: "a" | "b", send = fetch) => createClient<paths>({ baseUrl: cluster.nodes[node].http, fetch: send });
const offline: typeof fetch = () => Promise.reject(new Error("offline"));
const losingResponses: typeof fetch = (request) => fetch(request).then(() => offline(request));

/** Returns the note's siblings as the cluster stores them, without the application's merge. */
async function storedValues() {
  const params = { path: { bucket: "default" }, query: { key: "notes/list", consistency: "all" as const } };
  const { data } = await connect("a").GET("/v1/buckets/{bucket}/key", { params });
  return data?.siblings.map(({ value }) => value);
}

// Both devices have read the note "milk". The network then separates their nodes.
beforeEach(async () => {
  cluster = await Cluster.start();
  [phone, laptop] = [new Notebook(connect("a")), new Notebook(connect("b"))];
  phone.edit("list", "milk");
  await phone.sync();
  await cluster.run("settle");
  await laptop.read("list");
  await cluster.run("partition a | b c");
});

afterEach(() => cluster.stop());

test("edits on both sides of a network partition are kept in the order of their writes", async () => {
  laptop.edit("list", "milk, tea");
  const earlier = await laptop.read("list");
  phone.edit("list", "milk, eggs");
  await phone.sync();
  await cluster.run("heal", "settle");

  const note = await laptop.read("list");
  assert.equal(note?.text, "milk, tea\n---\nmilk, eggs");
  assert.ok(earlier && note.writtenAt > earlier.writtenAt);
  laptop.edit("list", "milk, tea, eggs");
  await laptop.sync();
  assert.deepEqual(await storedValues(), ["milk, tea, eggs"]);
});

test("an edit survives a concurrent delete, and the user learns of the delete", async () => {
  phone.edit("list", "milk, eggs");
  laptop.edit("list", null);
  await phone.sync();
  assert.equal(await laptop.read("list"), undefined);
  await cluster.run("heal", "settle");

  const note = await laptop.read("list");
  assert.deepEqual([note?.text, note?.survivedDelete], ["milk, eggs", true]);
});

test("edits that were queued offline replace each other", async () => {
  phone.client = connect("a", offline);
  phone.edit("list", "milk, eggs");
  phone.edit("list", "milk, 6 eggs");
  await assert.rejects(phone.sync(), /offline/);
  phone.client = connect("a");
  await phone.sync();
  await cluster.run("heal", "settle");

  assert.deepEqual(await storedValues(), ["milk, 6 eggs"]);
});

test("an edit that is sent to both sides of a network partition is one sibling", async () => {
  phone.client = connect("a", losingResponses);
  phone.edit("list", "milk, eggs");
  await assert.rejects(phone.sync(), /offline/);
  phone.client = connect("b");
  await phone.sync();
  await cluster.run("heal", "settle");

  assert.deepEqual(await storedValues(), ["milk, eggs"]);
});
