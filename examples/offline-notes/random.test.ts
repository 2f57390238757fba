// Three devices edit and sync at random in a simulated cluster. SEEDS sets the number of seeds, which is 5 by default.

import assert from "node:assert/strict";
import { test } from "node:test";
import * as prng from "lib0/prng";
import createClient from "openapi-fetch";
import type { paths } from "./api.js";
import { Notebook } from "./notes.ts";
import { Simulator } from "./simulator.ts";

const STEPS = 60;
const FAULTS = [["heal"], ["partition a | b c"], ["partition a b | c"], ["heal", "kill b", "restart b"], ["heal", "settle"]];

class RandomRun {
  private hasFaults = true;
  private readonly devices = [this.newDevice(), this.newDevice(), this.newDevice()];
  private readonly syncing = new Set<Notebook>();
  /** The words that were typed into the note `kept`, which no device deletes. */
  private readonly words: string[] = [];
  private readonly simulator: Simulator;
  private readonly random: prng.PRNG;

  constructor(simulator: Simulator, random: prng.PRNG) {
    this.simulator = simulator;
    this.random = random;
  }

  async step(): Promise<void> {
    const device = prng.oneOf(this.random, this.devices);
    if (this.happens(0.1)) await this.simulator.run(...prng.oneOf(this.random, FAULTS));
    if (this.happens(0.1)) device.delete("deleted");
    if (this.happens(0.2)) device.edit("deleted", (text) => text.insert(0, "word "));
    if (this.happens(0.5)) {
      const word = `word${this.words.length}`;
      this.words.push(word);
      device.edit("kept", (text) => text.insert(0, `${word} `));
    }
    if (this.happens(0.5) && !this.syncing.has(device)) {
      this.syncing.add(device);
      await device.sync().catch((error) => assert.equal(error.name, "Error", error));
      this.syncing.delete(device);
    }
  }

  async assertConverged(): Promise<void> {
    this.hasFaults = false;
    await this.simulator.run("heal", "settle");
    const fresh = this.newDevice();
    for (const device of [...this.devices, ...this.devices, ...this.devices, fresh]) await device.sync();
    assert.deepEqual(fresh.read("kept")?.trim().split(" ").sort(), this.words.sort());
    for (const device of this.devices) {
      for (const id of ["kept", "deleted"]) assert.equal(device.read(id), fresh.read(id), id);
    }
  }

  private newDevice(): Notebook {
    return new Notebook(createClient<paths>({ baseUrl: "http://localhost", fetch: (request) => this.send(request) }), new Map());
  }

  /** Sends a request to any node. Other steps may happen meanwhile, a watch may reset, and the response may be lost. */
  private async send(request: Request): Promise<Response> {
    if (this.happens(0.3)) await this.step();
    if (request.method === "GET" && this.happens(0.05)) request = new Request(request.url.replace(/&cursor=[^&]*/, ""));
    const response = await this.simulator.fetch(prng.oneOf(this.random, ["a", "b", "c"]), request);
    if (this.happens(0.3)) await this.step();
    if (this.happens(0.1)) throw new Error("the response was lost");
    return response;
  }

  private happens(probability: number): boolean {
    return this.hasFaults && this.random.next() < probability;
  }
}

for (let seed = 1; seed <= Number(process.env.SEEDS ?? 5); seed++) {
  test(`no word is lost or repeated, and all devices converge, with seed ${seed}`, async (context) => {
    const simulator = new Simulator();
    context.after(() => simulator.stop());
    await simulator.start(seed);
    const run = new RandomRun(simulator, prng.create(seed));
    for (let step = 0; step < STEPS; step++) await run.step();
    await run.assertConverged();
  });
}
