/** Outputs and failures of tasks, as the cluster takes them. */
/**
 * Throw this in a handler to fail the attempt with a code of your own.
 *
 * The step's `retry` decides about the next attempt, unless the failure is `permanent`.
 */
export declare class TaskFailed extends Error {
    readonly name = "TaskFailed";
    readonly code: string;
    readonly permanent: boolean;
    constructor(message: string, options?: {
        code?: string;
        permanent?: boolean;
        cause?: unknown;
    });
}
/** The message `TaskFailure`. */
export interface Failure {
    code: string;
    message: string;
    permanent: boolean;
}
/** What a value is after it was saved as JSON. */
export type Saved<T> = 0 extends 1 & T ? T : T extends {
    toJSON(): infer J;
} ? J : T extends undefined | void ? null : T extends object ? {
    [K in keyof T]: Saved<T[K]>;
} : T;
/** The JSON text of an output. Nothing becomes `null`. */
export declare function encode(output: unknown, what?: string): string;
export declare function failure(error: unknown): Failure;
/** What was thrown, as text. */
export declare function describe(error: unknown): string;
/** The beginning of a text, of at most `length` bytes, without half of a surrogate pair: no node takes that. */
export declare function cut(text: string, length: number): string;
