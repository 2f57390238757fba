// Runs `chinwag dev --simulate`: three nodes in virtual time, which handle one request or command at a time.

import { spawn } from "node:child_process";
import { createInterface } from "node:readline";

const NANOSECONDS_PER_MINUTE = 60e9;

export class Simulator {
  private readonly child = spawn(process.env.CHINWAG_BINARY ?? "chinwag", ["dev", "--simulate"], { stdio: ["pipe", "pipe", "inherit"] });
  private readonly replies = createInterface(this.child.stdout)[Symbol.asyncIterator]();
  private nowNs = 0;
  private requestCount = 0;

  async start(seed: number): Promise<void> {
    await this.call({ start: { cluster: "a b c", seed } });
  }

  stop(): void {
    this.child.stdin.end();
  }

  /** Runs commands of the `chinwag dev` prompt, such as `partition a | b c`. */
  async run(...commands: string[]): Promise<void> {
    for (const line of commands) await this.runTask({ command: { task: 0, line } });
  }

  async fetch(node: string, request: Request): Promise<Response> {
    const { pathname, search } = new URL(request.url);
    const body = await request.text();
    const headers = [...request.headers, ["host", "localhost"], ["content-length", Buffer.byteLength(body)]];
    const lines = [`${request.method} ${pathname}${search} HTTP/1.0`, ...headers.map((header) => header.join(": ")), "", body];
    const bytes = Buffer.from(lines.join("\r\n")).toString("base64");
    const response = await this.runTask({ http: { task: 0, attempt: [this.requestCount++, 0], node, bytes } });
    if (!response) throw new Error(`${node} is not running`);
    return parseResponse(Buffer.from(response, "base64").toString());
  }

  private async runTask(message: object) {
    this.child.stdin.write(`${JSON.stringify(message)}\n`);
    for (;;) {
      const { now_ns, finished } = await this.call({ advance: this.nowNs + NANOSECONDS_PER_MINUTE });
      this.nowNs = now_ns;
      if (finished) return resultOf(finished[1]);
    }
  }

  private async call(message: object) {
    this.child.stdin.write(`${JSON.stringify(message)}\n`);
    const reply = await this.replies.next();
    if (reply.done) throw new Error("the simulator has exited");
    return resultOf(JSON.parse(reply.value));
  }
}

function resultOf(reply: { ok?: any; error?: string }) {
  if (reply.error) throw new Error(reply.error);
  return reply.ok;
}

function parseResponse(text: string): Response {
  const [head, body] = text.split(/\r\n\r\n(.*)/s);
  const [statusLine, ...lines] = head!.split("\r\n");
  const headers = lines.map((line) => line.split(/: (.*)/, 2) as [string, string]);
  return new Response(body || null, { status: Number(statusLine!.split(" ")[1]), headers });
}
