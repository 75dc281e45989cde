/** Schedules, which start sessions at certain times. */

import type * as messages from "./generated/messages.js";
import type { Nodes } from "./nodes.js";
import { fromMessage, type Given, type Received, toMessage } from "./plain.js";

export type Schedule = Received<messages.Schedule>;
export type ScheduleSettings = Given<messages.ScheduleSettings> & { cron: string; workflow: string };

export class Schedules {
  readonly #nodes: Nodes;

  constructor(nodes: Nodes) {
    this.#nodes = nodes;
  }

  /** Creates or replaces a schedule. A paused one remains paused. */
  async set(name: string, given: ScheduleSettings): Promise<Schedule> {
    const settings = toMessage<messages.ScheduleSettings>("ScheduleSettings", given);
    return fromMessage("Schedule", await this.#nodes.call("SetSchedule", { name, settings }));
  }

  async get(name: string): Promise<Schedule> {
    return fromMessage("Schedule", await this.#nodes.call("GetSchedule", { name }));
  }

  /** All schedules, by name. */
  async *list(): AsyncGenerator<Schedule> {
    for await (const page of this.#nodes.pages("ListSchedules", { limit: 100 })) {
      yield* fromMessage("ListSchedulesResponse", page).schedules;
    }
  }

  async pause(name: string): Promise<Schedule> {
    return fromMessage("Schedule", await this.#nodes.call("PauseSchedule", { name }));
  }

  /** Goes on with the next slot from now on. */
  async resume(name: string): Promise<Schedule> {
    return fromMessage("Schedule", await this.#nodes.call("ResumeSchedule", { name }));
  }

  /** Deletes a schedule, if it exists. Its sessions remain. */
  async delete(name: string): Promise<void> {
    await this.#nodes.call("DeleteSchedule", { name });
  }
}
