// Runs `chinwag dev`: three real nodes whose network a test controls.

import { spawn } from "node:child_process";
import { once } from "node:events";
import { createInterface } from "node:readline";

type Nodes = Record<"a" | "b" | "c", { http: string }>;

export class Cluster {
  readonly nodes: Nodes;
  readonly stop: () => Promise<unknown>;
  private readonly control: string;

  private constructor(nodes: Nodes, control: string, stop: () => Promise<unknown>) {
    this.nodes = nodes;
    this.control = control;
    this.stop = stop;
  }

  static async start(...flags: string[]): Promise<Cluster> {
    const binary = process.env.CHINWAG_BINARY ?? "chinwag";
    const child = spawn(binary, ["dev", "--port", "0", "--json", ...flags], { stdio: ["pipe", "pipe", "inherit"] });
    await once(child, "spawn");
    const exited = once(child, "exit");
    for await (const line of createInterface(child.stdout)) {
      const { nodes, control } = JSON.parse(line);
      // The cluster stops at the end of its input, and therefore also when this process dies.
      return new Cluster(nodes, control, () => (child.stdin.end(), exited));
    }
    throw new Error("`chinwag dev` did not start");
  }

  /** Runs commands of the `chinwag dev` prompt, such as `partition a | b c`. */
  async run(...commands: string[]): Promise<void> {
    for (const body of commands) {
      const response = await fetch(`${this.control}/commands`, { method: "POST", body });
      const output = await response.text();
      if (!response.ok) throw new Error(`\`${body}\` failed: ${output}`);
    }
  }
}
