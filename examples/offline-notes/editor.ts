// Binds a text area to a note.

import { fromBase64 } from "lib0/buffer";
import { simpleDiffString } from "lib0/diff";
import * as Y from "yjs";
import { encode } from "./notes.ts";

/** Keeps the version of a note that a text area shows, so that a keystroke applies to the text that the user saw. */
export class NoteEditor {
  private readonly document = new Y.Doc();
  private readonly text = this.document.getText();
  private readonly area: HTMLTextAreaElement;

  /** `onEdit` receives the note's value after each edit by the user. */
  constructor(area: HTMLTextAreaElement, onEdit: (value: string) => void) {
    this.area = area;
    area.oninput = () => {
      const { index, remove, insert } = simpleDiffString(this.text.toString(), area.value);
      this.text.delete(index, remove);
      this.text.insert(index, insert);
      onEdit(encode(this.document));
    };
  }

  /** Merges a value into the text area. The cursor and the selection stay at their characters. */
  merge(value: string): void {
    const { selectionStart, selectionEnd, selectionDirection } = this.area;
    // A cursor follows the character before it. A selection follows its first and last characters, so it excludes text that is inserted next to it.
    const end = Y.createRelativePositionFromTypeIndex(this.text, selectionEnd, -1);
    const start = selectionStart === selectionEnd ? end : Y.createRelativePositionFromTypeIndex(this.text, selectionStart);
    Y.applyUpdate(this.document, fromBase64(value));
    if (this.area.value === this.text.toString()) return;
    const indexOf = (position: Y.RelativePosition) => Y.createAbsolutePositionFromRelativePosition(position, this.document)!.index;
    this.area.value = this.text.toString();
    this.area.setSelectionRange(indexOf(start), indexOf(end), selectionDirection);
  }
}
