/** Functions as tools of the agents in workflows. Their queue answers like that of `run-worker --mcp`. */

import { describe, TaskFailed } from "./failure.js";
import type { Value } from "./json.js";
import type { Task } from "./task.js";
import { notRecorded } from "./trials.js";

type Issue = { message: string; path?: readonly (PropertyKey | { key: PropertyKey })[] };
type Verdict<T> = { value: T; issues?: undefined } | { issues: readonly Issue[] };

/** A schema of a library such as Zod or ArkType that implements Standard Schema and Standard JSON Schema. */
export interface StandardSchema<T> {
  readonly "~standard": {
    readonly validate: (value: unknown) => Verdict<T> | Promise<Verdict<T>>;
    readonly jsonSchema: { readonly input: (options: { target: "draft-2020-12" }) => object };
  };
}

export interface ToolDefinition<Arguments> {
  name: string;
  /** Tells the model what the tool is for. */
  description: string;
  /** Describes an object: a Standard Schema, which also converts the arguments, or a JSON Schema. */
  arguments: StandardSchema<Arguments> | { type: "object"; "~standard"?: undefined; [keyword: string]: unknown };
}

/** What it returns is the tool's result. The model is told what it throws; only a `TaskFailed` can be retried. */
export type ToolFunction<Arguments> = (given: Arguments, task: Task) => unknown;

interface Tool {
  listed: { description: string; arguments: object };
  validate?: StandardSchema<unknown>["~standard"]["validate"];
  call: ToolFunction<Value>;
}

/** The tools of one queue. */
export class Tools {
  readonly #tools = new Map<string, Tool>();

  add<Arguments>(
    { name, description, arguments: schema }: ToolDefinition<Arguments>,
    call: ToolFunction<Arguments>,
  ): void {
    if (!/^[\w-]{1,64}$/.test(name ?? "") || this.#tools.has(name)) {
      throw new TypeError(
        `tool ${JSON.stringify(name)}: expected a name of its own, of up to 64 letters, digits, _ and -`,
      );
    }
    const standard = schema?.["~standard"];
    const json: { type?: unknown } | undefined = standard
      ? standard.jsonSchema?.input({ target: "draft-2020-12" })
      : schema;
    if (json?.type !== "object") {
      const expected =
        "the JSON Schema of an object, or a Standard Schema that gives one, such as `z.object` of Zod 4.2";
      throw new TypeError(`tool ${name}: expected as its \`arguments\` ${expected}`);
    }
    const validate = standard && ((value: unknown) => standard.validate(value));
    this.#tools.set(name, { listed: { description, arguments: json }, validate, call });
  }

  async serve(task: Task): Promise<unknown> {
    const { list, tool: name, arguments: given } = task.input ?? {};
    if (list === true) return Object.fromEntries([...this.#tools].map(([name, { listed }]) => [name, listed]));
    if (typeof name !== "string") {
      throw refusal(
        "invalid_request",
        `the workers of queue ${task.queue} have tools: use \`mcp\` instead of \`task\``,
      );
    }
    if (task.isTrial) throw notRecorded(name);
    const tool = this.#tools.get(name);
    if (!tool)
      throw refusal("tool_unknown", `there is no tool ${name}; expected ${[...this.#tools.keys()].join(", ")}`);
    const verdict: Verdict<unknown> = (await tool.validate?.(given)) ?? { value: given };
    if (verdict.issues) throw refusal("tool_error", `invalid arguments: ${verdict.issues.map(explain).join("; ")}`);
    try {
      return await tool.call(verdict.value, task);
    } catch (error) {
      if (error instanceof TaskFailed) throw error;
      throw refusal("tool_error", describe(error));
    }
  }
}

function refusal(code: string, message: string): TaskFailed {
  return new TaskFailed(message, { code, permanent: true });
}

function explain({ message, path = [] }: Issue): string {
  const keys = path.map((segment) => String(typeof segment === "object" ? segment.key : segment));
  return keys.length > 0 ? `${keys.join(".")}: ${message}` : message;
}
