/** The output of a task on its way to the connection. Texts that wait together become one message. */

import { cut } from "./failure.js";
import type { AnswerPiece } from "./generated/messages.js";

/** With {@link DROPPED}, this stays within what a node takes at once. */
const BYTES_MAX = 255 << 10;
const DROPPED = "\n[output dropped]\n";

export class Unsent {
  text = "";
  #room = BYTES_MAX;
  #isFull = false;
  readonly answers: AnswerPiece[] = [];
  #answerRoom = BYTES_MAX;

  /** A piece that does not fit is dropped, and clients get the rest of its answer when that is saved. */
  pushAnswer(piece: AnswerPiece): void {
    const bytes = Buffer.byteLength(piece.text);
    if (bytes > this.#answerRoom) return;
    this.#answerRoom -= bytes;
    const last = this.answers.at(-1);
    const follows = last?.call === piece.call && last.offset + Buffer.byteLength(last.text) === piece.offset;
    if (follows && !piece.discarded) last.text += piece.text;
    else this.answers.push(piece);
  }

  push(text: string): void {
    if (this.#isFull) return;
    // No character has less than one byte, so the rest need not be converted.
    const kept = cut(text.slice(0, this.#room + 1), this.#room);
    this.#room -= Buffer.byteLength(kept);
    this.#isFull = kept.length < text.length;
    this.text += this.#isFull ? kept + DROPPED : kept;
  }
}
