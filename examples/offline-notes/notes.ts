// Notes that a user can edit offline, on several devices. The code runs in Node.js and in a browser.

import type { Client } from "openapi-fetch";
import type { components, paths } from "./api.js";

type Sibling = components["schemas"]["KeyDocument"]["siblings"][number];

const PATH = "/v1/buckets/{bucket}/key";
// openapi-fetch would otherwise encode the text as JSON.
const RAW_BODY = { bodySerializer: (text: unknown) => text, headers: { "Content-Type": "application/octet-stream" } };

// At the consistency level `one`, a node also serves requests while it is cut off from the other nodes.
const locate = (id: string) => ({ path: { bucket: "default" }, query: { key: `notes/${id}`, consistency: "one" as const } });
const contextOf = (response: Response) => response.headers.get("Chinwag-Context") ?? undefined;

export interface Note {
  text: string;
  /** The time of the latest write, by the clock of the node that received it. */
  writtenAt: Date;
  /** Whether another device deleted the note while this text was written. */
  survivedDelete: boolean;
}

/** A change that no node has acknowledged yet. Every attempt to send it must have the same fields. */
interface Edit {
  id: string;
  /** The new text, or null for a delete. */
  text: string | null;
  /** The causal context of the version that the user changed. The edit replaces only that version. */
  context: string | undefined;
  idempotencyKey: string;
}

/** Reconciles concurrent versions. All texts are kept, in the order of their writes, and an edit wins over a delete. */
export function merge(siblings: Sibling[]): Note {
  const time = (sibling: Sibling) => sibling.written_at_ms ?? 0;
  // A value is an object only if it is not valid UTF-8, and this application writes no such value.
  const texts = siblings.toSorted((a, b) => time(a) - time(b)).flatMap(({ value }) => (typeof value === "string" ? value : []));
  return {
    text: [...new Set(texts)].join("\n---\n"),
    writtenAt: new Date(Math.max(...siblings.map(time))),
    survivedDelete: siblings.some(({ value }) => value === null),
  };
}

/** The notes of one device. A real application would also save `queue` and `contexts`, for example in IndexedDB. */
export class Notebook {
  readonly queue: Edit[] = [];
  private readonly contexts = new Map<string, string | undefined>();
  private syncing?: Promise<void>;

  constructor(public client: Client<paths>) {}

  /** Changes a note, or deletes it if `text` is null. This method needs no network. */
  edit(id: string, text: string | null): void {
    this.queue.push({ id, text, context: this.contexts.get(id), idempotencyKey: crypto.randomUUID() });
  }

  /** Sends the queued edits in order. After an error, call this method again: no edit is applied twice. */
  sync(): Promise<void> {
    return (this.syncing ??= this.sendQueue().finally(() => (this.syncing = undefined)));
  }

  /** Sends the queued edits, and then reads a note. The next edit of the note replaces all versions that were read. */
  async read(id: string): Promise<Note | undefined> {
    await this.sync();
    const { data, error, response } = await this.client.GET(PATH, { params: locate(id) });
    if (!response.ok && error?.code !== "no-value") throw new Error(error?.detail ?? response.statusText);
    this.contexts.set(id, contextOf(response));
    return data && merge(data.siblings);
  }

  private async sendQueue(): Promise<void> {
    for (let edit; (edit = this.queue[0]); this.queue.shift()) {
      const { id, context } = edit;
      const newContext = await this.send(edit);
      // Later edits of the same version were made on top of this edit, so they must replace it.
      for (const later of this.queue) if (later.id === id && later.context === context) later.context = newContext;
      if (this.contexts.get(id) === context) this.contexts.set(id, newContext);
    }
  }

  /** Sends one edit, and returns the causal context of the new version. */
  private async send({ id, text, context, idempotencyKey }: Edit): Promise<string | undefined> {
    const params = { ...locate(id), header: { "Chinwag-Context": context, "Idempotency-Key": idempotencyKey } };
    const { error, response } = await (text === null
      ? this.client.DELETE(PATH, { params })
      : this.client.PUT(PATH, { params, body: text, ...RAW_BODY }));
    if (!response.ok) throw new Error(error?.detail ?? response.statusText);
    return contextOf(response);
  }
}
