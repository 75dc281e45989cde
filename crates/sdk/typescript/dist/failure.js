/** Outputs and failures of tasks, as the cluster takes them. */
import { inspect } from "node:util";
/** Maximum size of an output as JSON. The cluster accepts no more. */
const OUTPUT_BYTES_MAX = 256 << 10;
/** The cluster keeps no more of a failure. */
const CODE_BYTES_MAX = 128;
const MESSAGE_BYTES_MAX = 4096;
/**
 * Throw this in a handler to fail the attempt with a code of your own.
 *
 * The step's `retry` decides about the next attempt, unless the failure is `permanent`.
 */
export class TaskFailed extends Error {
    name = "TaskFailed";
    code;
    permanent;
    constructor(message, options = {}) {
        super(message, { cause: options.cause });
        this.code = options.code ?? "failed";
        this.permanent = options.permanent ?? false;
    }
}
/** The JSON text of an output. Nothing becomes `null`. */
export function encode(output, what = "the output") {
    const malformed = (why) => new TaskFailed(`${what} is not JSON: ${why}`, { code: "malformed_output", permanent: true });
    let text;
    try {
        text = JSON.stringify(output ?? null);
    }
    catch (error) {
        throw malformed(describe(error));
    }
    if (text === undefined)
        throw malformed(`it is a ${typeof output}`);
    // `JSON.stringify` escapes half of a character, which no other program takes.
    if (/(?<!\\)(?:\\\\)*\\ud[89a-f]/.test(text))
        throw malformed("it has half of a surrogate pair");
    const size = Buffer.byteLength(text);
    if (size > OUTPUT_BYTES_MAX) {
        const message = `${what} has ${size} bytes as JSON, the limit is ${OUTPUT_BYTES_MAX}`;
        throw new TaskFailed(message, { code: "output_too_large", permanent: true });
    }
    return text;
}
export function failure(error) {
    const { code, permanent } = error instanceof TaskFailed ? error : { code: "exception", permanent: false };
    const message = cut(describe(error), MESSAGE_BYTES_MAX);
    return { code: cut(code, CODE_BYTES_MAX), message, permanent: Boolean(permanent) };
}
/** What was thrown, as text. */
export function describe(error) {
    if (error instanceof TaskFailed)
        return error.message;
    if (error instanceof Error)
        return `${error.name}: ${error.message}`;
    return typeof error === "string" ? error : inspect(error);
}
/** The beginning of a text, of at most `length` bytes, without half of a surrogate pair: no node takes that. */
export function cut(text, length) {
    const bytes = Buffer.from(String(text));
    let end = Math.min(length, bytes.length);
    // Not in the middle of a character.
    while (((bytes[end] ?? 0) & 0xc0) === 0x80)
        end--;
    return bytes.toString("utf8", 0, end);
}
