/** The messages of tasks that wait for a node's answer. An answer names only the task, so each has one at a time. */

import type { Fetched, FromWorker, Saved } from "./generated/messages.js";
import { TransientMap } from "./transient.js";

type Message = Pick<FromWorker, "save" | "fetch">;
type Answer = Partial<Saved & Fetched>;

interface Request {
  readonly message: Message;
  readonly answer: PromiseWithResolvers<Answer>;
  readonly canceled: AbortSignal;
}

export class Requests {
  /** By the ids of their tasks. */
  readonly #unanswered = new TransientMap<Request>();
  readonly #send: (message: Message) => void;

  constructor(send: (message: Message) => void) {
    this.#send = send;
  }

  /** Sends a message, and returns its answer. Whoever aborts `canceled` has to `drop` the task: listeners are slow. */
  send(task: string, message: Message, canceled: AbortSignal): Promise<Answer> {
    // A part may ask its conversation while another one is saved.
    const earlier = this.#unanswered.get(task);
    if (earlier) {
      const again = () => this.send(task, message, canceled);
      return earlier.answer.promise.then(again, again);
    }
    const answer = Promise.withResolvers<Answer>();
    try {
      canceled.throwIfAborted();
      this.#send(message);
      this.#unanswered.set(task, { message, answer, canceled });
    } catch (error) {
      answer.reject(error);
    }
    return answer.promise;
  }

  /** Sends all of them again, for a new connection. */
  repeat(): void {
    for (const { message } of this.#unanswered.values()) this.#send(message);
  }

  unanswered(task: string): Message | undefined {
    return this.#unanswered.get(task)?.message;
  }

  answer(kind: keyof Message, answer: Saved | Fetched): void {
    if (this.unanswered(answer.task)?.[kind]) this.#unanswered.take(answer.task)?.answer.resolve(answer);
  }

  /** Gives up the request of a task. If it is canceled, it fails with the reason. */
  drop(task: string): void {
    const request = this.#unanswered.take(task);
    if (request?.canceled.aborted) request.answer.reject(request.canceled.reason);
  }
}
