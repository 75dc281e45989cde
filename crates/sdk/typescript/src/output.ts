/** The output of a task on its way to the connection. Texts that wait together become one message. */

import { cut } from "./failure.js";

/** With {@link DROPPED}, this stays within what a node takes at once. */
const BYTES_MAX = 255 << 10;
const DROPPED = "\n[output dropped]\n";

export class Unsent {
  text = "";
  #room = BYTES_MAX;
  #isFull = false;

  push(text: string): void {
    if (this.#isFull) return;
    // No character has less than one byte, so the rest need not be converted.
    const kept = cut(text.slice(0, this.#room + 1), this.#room);
    this.#room -= Buffer.byteLength(kept);
    this.#isFull = kept.length < text.length;
    this.text += this.#isFull ? kept + DROPPED : kept;
  }
}
