/** Checks new code against what the tasks of a stored session have saved. */

import { Client } from "./client.js";
import { failure, TaskFailed } from "./failure.js";
import type * as messages from "./generated/messages.js";
import { SessionHandle } from "./handle.js";
import { required } from "./names.js";
import { OfflineRun } from "./offline.js";
import type { Handler } from "./task.js";
import type { Worker } from "./worker.js";

/** In the others, the code that saved the results may have failed as well. */
const SOUND_STATUSES = ["ready", "waiting", "completed"];

/** A part that would run, although its task has already gone further. */
export interface Repeat {
  session: string;
  step: string;
  part: string;
  /** `model`, `tool` or empty. */
  kind: string;
  /** The saved results from there on that the handler has not asked for, such as those under an old name. */
  skipped: string[];
}

type StoredTask = messages.Task & { status: string };

interface Page {
  task?: Pick<StoredTask, "step" | "queue" | "status" | "attempt" | "idempotency_key" | "input_json">;
  saved: (Pick<messages.SavedResult, "name" | "output_json" | "failure" | "failure_json"> & { kind: string })[];
  next_cursor: string | null;
}

/**
 * Gives the handlers of a worker the saved results of a session's tasks, and lists the parts that would run again.
 *
 * No part runs, and the session does not change; code outside of parts does run. So each branch of a handler is
 * followed up to its first part without a saved result. Tasks of other queues are left out, as are children.
 *
 * A handle reads the session through its client. Otherwise the worker's URLs and token are used, which then needs the
 * right `sessions.read`. Throws {@link TaskFailed} if a handler fails on the results of a task that has not failed,
 * and a `RangeError` if the worker serves none of the tasks that have results.
 */
export async function replay(worker: Worker, session: string | { id: string }): Promise<Repeat[]> {
  const id = required(typeof session === "string" ? session : session?.id, "session");
  const { handlers, concurrentWaits, connection } = worker.setup;
  const client = session instanceof SessionHandle ? session.client : new Client(worker.urls, connection);
  try {
    const [repeats, queues] = [[] as Repeat[], new Set<string>()];
    for await (const task of storedTasks(client, id)) {
      queues.add(task.queue);
      const handler = handlers.get(task.queue);
      if (handler) repeats.push(...(await replayTask(handler, task, concurrentWaits)));
    }
    if (queues.size > 0 && queues.isDisjointFrom(handlers)) {
      throw new RangeError(`nothing was checked: the worker serves none of the queues of ${id}, ${[...queues]}`);
    }
    return repeats;
  } finally {
    if (!(session instanceof SessionHandle)) client.close();
  }
}

/** The tasks that have saved results. */
async function* storedTasks(client: Client, session: string): AsyncGenerator<StoredTask> {
  const path = `/v1/sessions/${encodeURIComponent(session)}/journal`;
  let task: StoredTask | undefined;
  for (let query = ""; ; ) {
    const page: Page = await client.request<Page>("GET", path + query);
    if (page.task) {
      if (task) yield task;
      task = { ...page.task, id: `${session}/${page.task.step}`, session, saved: [] } as unknown as StoredTask;
    }
    if (task) task.saved = [...page.saved.map(result), ...task.saved];
    if (page.next_cursor === null) break;
    query = `?cursor=${encodeURIComponent(page.next_cursor)}`;
  }
  if (task) yield task;
}

function result({ kind, ...saved }: Page["saved"][number]): messages.SavedResult {
  const elapsed = saved.output_json === undefined && !saved.failure;
  return { ...saved, ...(elapsed && { elapsed }), part: { kind } as messages.Part };
}

async function replayTask(handler: Handler, task: StoredTask, concurrentWaits: boolean): Promise<Repeat[]> {
  const { session, step, status } = task;
  const run = new OfflineRun(handler, task, { concurrentWaits, mayBegin: () => false, host: { allowsRepeats: true } });
  try {
    const ending = await run.go();
    if ("error" in ending && SOUND_STATUSES.includes(status)) {
      const { code, message, permanent } = failure(ending.error);
      const text = `the handler fails on session ${session}, step ${step}: ${message}`;
      throw new TaskFailed(text, { code, permanent, cause: ending.error });
    }
    const found = run.parts.skipped();
    return run.held.flatMap(({ name, stored, options }) => {
      const skipped = found.get(stored);
      return skipped ? { session, step, part: name, kind: options?.kind ?? "", skipped } : [];
    });
  } finally {
    await run.close();
  }
}
