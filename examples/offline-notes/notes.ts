// Notes that a user can read and edit offline, on several devices. Each note is a Yjs document in Base64.

import { fromBase64, toBase64 } from "lib0/buffer";
import type { Client } from "openapi-fetch";
import * as Y from "yjs";
import type { paths } from "./api.js";
import { type DataType, LocalCopy, type LocalStore } from "./sync.ts";

function decode(values: string[]): Y.Doc {
  const document = new Y.Doc();
  for (const value of values) Y.applyUpdate(document, fromBase64(value));
  return document;
}

/** Returns the value that stores a document. */
export const encode = (document: Y.Doc) => toBase64(Y.encodeStateAsUpdate(document));

/** Returns the text of one version of a note. */
export const textOf = (value: string) => decode([value]).getText().toString();

const YJS: DataType = {
  merge: (values) => encode(decode(values)),
  includes: (value, other) => Y.equalSnapshots(Y.snapshot(decode([value])), Y.snapshot(decode([value, other]))),
};

/** The notes of one device. */
export class Notebook extends LocalCopy {
  /** Each new document adds a writer's id to its note, so successive edits reuse one document. */
  private lastEdit?: { id: string; value: string; document: Y.Doc };

  constructor(client: Client<paths>, store: LocalStore) {
    super(client, { bucket: "default", prefix: "notes/" }, YJS, store);
  }

  /** Returns the text of a note, unless the note was deleted. */
  read(id: string): string | undefined {
    const item = this.get(id);
    return item && item.pending !== "delete" && !item.isMissing ? textOf(item.value) : undefined;
  }

  /** Creates or changes a note, or restores a missing one. Give each new note a new id. */
  edit(id: string, change: (text: Y.Text) => void): void {
    const stored = this.get(id)?.value;
    const last = this.lastEdit;
    const document = last?.id === id && last.value === stored ? last.document : decode(stored ? [stored] : []);
    // If the store fails, no later edit may include this change.
    this.lastEdit = undefined;
    change(document.getText());
    this.put(id, encode(document));
    this.lastEdit = { id, value: this.get(id)!.value, document };
  }
}
