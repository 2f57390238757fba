// Notes that a user can edit offline, on several devices. The code runs in Node.js and in a browser.

import { fromBase64, toBase64 } from "lib0/buffer";
import type { Client } from "openapi-fetch";
import * as Y from "yjs";
import type { components, paths } from "./api.js";

type Sibling = components["schemas"]["KeyDocument"]["siblings"][number];

const PATH = "/v1/buckets/{bucket}/key";
// After these statuses, the same request would fail again, and would block the queue.
const REFUSED_STATUSES = [400, 409, 413];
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
  /** The whole new document in Base64, or null for a delete. */
  value: string | null;
  /** The causal context of the version that the user changed. The edit replaces only that version. */
  context: string | undefined;
  idempotencyKey: string;
}

/** Merges concurrent versions. An edit wins over a delete. */
function merge(siblings: Sibling[]): Y.Doc {
  const document = new Y.Doc();
  // A value is an object only if it is not valid UTF-8, and this application writes no such value.
  for (const { value } of siblings) if (typeof value === "string") Y.applyUpdate(document, fromBase64(value));
  return document;
}

/** The notes of one device. A real application would also save its state, for example in IndexedDB. */
export class Notebook {
  readonly queue: Edit[] = [];
  /** The edits that the cluster has refused for good, such as a note that is too large. Show them to the user. */
  readonly refused: (Edit & { reason: string })[] = [];
  private readonly documents = new Map<string, Y.Doc>();
  private readonly contexts = new Map<string, string | undefined>();
  private editCount = 0;
  private syncing?: Promise<void>;

  constructor(public client: Client<paths>) {}

  /** Creates or changes a note. This method needs no network. */
  edit(id: string, change: (text: Y.Text) => void): void {
    const document = this.documents.get(id) ?? new Y.Doc();
    this.documents.set(id, document);
    change(document.getText());
    this.enqueue(id, toBase64(Y.encodeStateAsUpdate(document)));
  }

  /** Deletes a note. This method needs no network. */
  discard(id: string): void {
    this.documents.delete(id);
    this.enqueue(id, null);
  }

  /** Sends the queued edits in order. After an error, call this method again: no edit is applied twice. */
  sync(): Promise<void> {
    return (this.syncing ??= this.sendQueue().finally(() => (this.syncing = undefined)));
  }

  /** Sends the queued edits, and then reads a note. The next edit of the note replaces all versions that were read. */
  async read(id: string): Promise<Note | undefined> {
    const editCount = this.editCount;
    while (this.queue.length > 0) await this.sync();
    const { data, error, response } = await this.client.GET(PATH, { params: locate(id) });
    if (!response.ok && error?.code !== "no-value") throw new Error(error?.detail ?? response.statusText);
    // The response lacks any edit that the user has made meanwhile.
    if (this.editCount !== editCount) return this.read(id);

    const document = merge(data?.siblings ?? []);
    this.documents.set(id, document);
    this.contexts.set(id, contextOf(response));
    if (!data) return undefined;
    return {
      text: document.getText().toString(),
      writtenAt: new Date(Math.max(...data.siblings.map((sibling) => sibling.written_at_ms ?? 0))),
      survivedDelete: data.siblings.some(({ value }) => value === null),
    };
  }

  private enqueue(id: string, value: string | null): void {
    this.editCount++;
    this.queue.push({ id, value, context: this.contexts.get(id), idempotencyKey: crypto.randomUUID() });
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

  /** Sends one edit, and returns the causal context for the next one. Throws only if a retry may succeed. */
  private async send(edit: Edit): Promise<string | undefined> {
    const { id, value, context, idempotencyKey } = edit;
    // A note that was never saved has no version to delete.
    if (value === null && context === undefined) return undefined;
    const params = { ...locate(id), header: { "Chinwag-Context": context, "Idempotency-Key": idempotencyKey } };
    const { error, response } = await (value === null
      ? this.client.DELETE(PATH, { params })
      : this.client.PUT(PATH, { params, body: value, ...RAW_BODY }));
    if (response.ok) return contextOf(response);
    const reason = error?.detail ?? response.statusText;
    if (!REFUSED_STATUSES.includes(response.status)) throw new Error(reason);
    this.refused.push({ ...edit, reason });
    return context;
  }
}
