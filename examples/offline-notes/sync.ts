// Keeps a device's copy of all keys with one prefix in sync with a chinwag cluster. Copy this module into your application.
//
// The copy is the source of truth: reads and edits use only the device's storage, and `sync` merges the cluster's values
// into that storage. An edit wins over a concurrent delete.

import type { Client } from "openapi-fetch";
import type { components, paths } from "./api.js";

/** The values of the application, which must be a state-based CRDT that is encoded as text. */
export interface DataType {
  merge(values: string[]): string;
  /** Returns true if merging `other` into `value` would change nothing. */
  includes(value: string, other: string): boolean;
}

/** Durable storage for one copy. A `Map` has this interface. */
export interface LocalStore {
  get(name: string): string | undefined;
  set(name: string, value: string): unknown;
  delete(name: string): unknown;
  keys(): Iterable<string>;
}

export interface Item {
  value: string;
  /** The causal context of the versions that `value` includes. */
  context?: string;
  /** The change that the cluster lacks. Any number of edits become one write. */
  pending?: "put" | "delete";
  /** The value of the last put, while its outcome is unknown. */
  unconfirmed?: string;
  /** Why the cluster has refused the pending change, which then waits for another edit or another context. */
  refusal?: string;
  /** True if the cluster no longer has the key, and the device cannot tell whether a delete has seen this value. */
  isMissing?: boolean;
}

const KEY_PATH = "/v1/buckets/{bucket}/key";
// After these statuses, the same request would fail again.
const REFUSED_STATUSES = [400, 409, 413];
// openapi-fetch would otherwise encode the text as JSON.
const RAW_BODY = { bodySerializer: (text: unknown) => text, headers: { "Content-Type": "application/octet-stream" } };

/** The keys that a device copies. */
type Keys = { bucket: string; prefix: string };

export class LocalCopy {
  client: Client<paths>;
  /** Receives a call after each batch of changes from the cluster. */
  onChange = () => {};
  /** Receives the concurrent versions of each merge: the cluster's siblings, and any edit that the cluster lacks. */
  onMerge = (_id: string, _siblings: string[], _unsent?: string) => {};
  private lastSync: Promise<unknown> = Promise.resolve();
  private readonly keys: Keys;
  private readonly type: DataType;
  private readonly store: LocalStore;

  constructor(client: Client<paths>, keys: Keys, type: DataType, store: LocalStore) {
    this.client = client;
    this.keys = keys;
    this.type = type;
    this.store = store;
  }

  /** Returns the stored keys without their prefix, including those that are missing or about to be deleted. */
  ids(): string[] {
    return [...this.store.keys()].flatMap((name) => (name.startsWith("item/") ? name.slice("item/".length) : [])).sort();
  }

  get(id: string): Item | undefined {
    return JSON.parse(this.store.get(`item/${id}`) ?? "null") ?? undefined;
  }

  /** Merges an edited value into the copy. */
  put(id: string, edited: string): void {
    const stored = this.get(id)?.value;
    const value = stored === undefined ? edited : this.type.merge([stored, edited]);
    this.update(id, { value, pending: "put", unconfirmed: undefined, refusal: undefined, isMissing: false });
  }

  delete(id: string): void {
    if (this.get(id)) this.update(id, { pending: "delete", refusal: undefined });
  }

  /** Catches up with the cluster, and sends the local changes. After an error, call this method again later. */
  sync(): Promise<void> {
    // One exchange runs at a time, so that no page of the watch is older than an acknowledged write.
    const exchange = async () => {
      // Catching up first shows whether a write with a lost response has arrived. A repeated value merges with itself.
      await this.catchUp();
      for (const id of this.ids()) await this.sendPending(id);
    };
    return (this.lastSync = this.lastSync.then(exchange, exchange));
  }

  /** Waits for up to 30 seconds until the cluster has changes for `sync`, or until `signal` aborts the request. */
  async waitForChanges(signal: AbortSignal): Promise<void> {
    await this.poll("30s", signal);
  }

  private async catchUp(): Promise<void> {
    for (let isCaughtUp = false; !isCaughtUp; ) {
      const page = await this.poll("0s");
      if (page.reset) for (const id of this.ids()) this.update(id, { context: undefined, refusal: undefined });
      for (const entry of page.entries) this.receive(entry);
      // The cursor is stored last. After a crash, the same page is applied again.
      this.store.set("cursor", page.cursor);
      if ((isCaughtUp = page.caught_up)) this.markMissing();
      this.onChange();
    }
  }

  private async poll(wait: string, signal?: AbortSignal) {
    const { bucket, prefix } = this.keys;
    const params = { path: { bucket }, query: { prefix, cursor: this.store.get("cursor"), wait } };
    const { data, error, response } = await this.client.GET("/v1/buckets/{bucket}/watch", { params, signal });
    if (typeof data !== "object") throw new Error(error?.detail ?? response.statusText);
    return data;
  }

  private receive(entry: components["schemas"]["KeyDocument"]): void {
    const { key, siblings } = entry;
    const context = entry.context ?? undefined;
    // A key or a value is an object only if it is not valid UTF-8, and this module writes neither.
    if (typeof key !== "string") return;
    const values = siblings.flatMap(({ value }) => (typeof value === "string" ? value : []));
    const id = key.slice(this.keys.prefix.length);
    const local = this.get(id);
    if (values.length === 0) {
      if (local?.pending !== "put" && !local?.isMissing) return this.forget(id);
      const mayBeDeleted = local.value === local.unconfirmed;
      return this.update(id, mayBeDeleted ? { context, pending: undefined, isMissing: true } : { context });
    }
    let remote;
    try {
      remote = this.type.merge(values);
    } catch (error) {
      return console.warn(`ignoring the invalid value of ${key}: ${error}`);
    }
    const value = local ? this.type.merge([local.value, remote]) : remote;
    let pending: Item["pending"] = this.type.includes(remote, value) ? undefined : "put";
    if (local?.pending === "delete" && this.type.includes(local.value, remote)) pending = "delete";
    this.update(id, { value, context, pending, unconfirmed: undefined, refusal: undefined, isMissing: false });
    const unsent = local && pending === "put" && !this.type.includes(local.value, remote) ? local.value : undefined;
    if (values.length > 1 || unsent !== undefined) this.onMerge(id, values, unsent);
  }

  /** Marks the keys that the watch has not reported since its last reset. */
  private markMissing(): void {
    for (const id of this.ids()) {
      const { context, pending, isMissing } = this.get(id)!;
      if (!context && !pending && !isMissing) this.update(id, { isMissing: true });
    }
  }

  private async sendPending(id: string): Promise<void> {
    const sent = this.get(id)!;
    if (!sent.pending || sent.refusal) return;
    // Without a context, the cluster has no version to delete.
    if (sent.pending === "delete" && !sent.context) return this.forget(id);
    // A delete needs no second copy of the value, for which a full store would have no room.
    if (sent.pending === "put") this.update(id, { unconfirmed: sent.value });
    // With a strict quorum, the watch finds this write through any node.
    const query = { key: this.keys.prefix + id, strict: true };
    const header = { "Chinwag-Context": sent.context };
    const params = { path: { bucket: this.keys.bucket }, query, header };
    const { error, response } = await (sent.pending === "delete"
      ? this.client.DELETE(KEY_PATH, { params })
      : this.client.PUT(KEY_PATH, { params, body: sent.value, ...RAW_BODY }));
    const refusal = response.ok ? undefined : (error?.detail ?? response.statusText);
    if (!response.ok && !REFUSED_STATUSES.includes(response.status)) throw new Error(refusal);

    const { value, pending } = this.get(id)!;
    const context = (response.ok && response.headers.get("Chinwag-Context")) || sent.context;
    if (value !== sent.value || pending !== sent.pending) this.update(id, { unconfirmed: undefined, context });
    else if (!response.ok) this.update(id, { unconfirmed: undefined, refusal });
    else if (pending === "delete") this.forget(id);
    else this.update(id, { unconfirmed: undefined, context, pending: undefined });
  }

  private update(id: string, fields: Partial<Item>): void {
    this.store.set(`item/${id}`, JSON.stringify({ ...this.get(id), ...fields }));
  }

  private forget(id: string): void {
    this.store.delete(`item/${id}`);
  }
}
