/**
 * Workers run the `task` steps that wait in their queues.
 *
 * A worker has one connection at a time, to any node. A lost connection loses no work: tasks continue, and the worker
 * reports them to another node, whose address it has learned from the cluster. It keeps every outcome until the cluster
 * confirms that it is recorded. `proto/orchestra/v1/workers.proto` defines the protocol.
 */
import { type ConnectionOptions } from "./connection.js";
import { type Saved } from "./failure.js";
/** What it returns is the step's output, as JSON. */
export type Handler = (task: Task) => unknown;
/** A task to run. */
export interface Task {
    /** Id of this assignment of the task. */
    readonly id: string;
    /** Id of the session. */
    readonly session: string;
    /** Id of the step, as shown in events. */
    readonly step: string;
    /** The queue it came from. */
    readonly queue: string;
    /** Attempt number, starting at 1. */
    readonly attempt: number;
    /** Input from the workflow. */
    readonly input: any;
    /** Pass this to the systems that you change. It stays the same however often this attempt is assigned. */
    readonly idempotencyKey: string;
    /** Parent of the task's spans in the trace of the session, as W3C Trace Context. */
    readonly traceparent: string;
    /** Time limit of the attempt in milliseconds. */
    readonly timeout?: number;
    /** Aborted once the result is no longer needed, such as after the session was canceled. Pass it to what takes long. */
    readonly canceled: AbortSignal;
    /** Reports progress as text for people, of which the cluster keeps 1 KiB. */
    progress(text: string): void;
    /**
     * Runs a part of the task whose result is needed only once, and returns what `work` returns, as JSON.
     *
     * The result is saved in the cluster. If the task is handed out again, because its worker was lost, an attempt has
     * failed, or after a wait, the handler starts from the beginning, and `run` returns the saved results without calling
     * the functions. So what happens between two parts must depend on nothing but the input and their results.
     *
     * Parts that run at the same time need different names, of at most 128 bytes. The results of a task may take up at most
     * 1 MiB in total. An error counts as the result if the handler goes on after it; every error arrives as
     * {@link TaskFailed}. A part cannot wait with `sleep` or `signal`.
     *
     * A function may be called again if the worker is lost before its result is saved: give what it changes elsewhere a key
     * that stays the same, such as `${task.session}/${task.step}/charge`.
     */
    run<T>(name: string, work: () => T | Promise<T>): Promise<Saved<T>>;
    /**
     * Waits without occupying this worker: the handler ends here, without its `finally` blocks, and the task is handed out
     * again when the time is over, to any worker. Handlers can wait for one thing at a time, and do nothing else meanwhile.
     */
    sleep(ms: number): Promise<void>;
    /**
     * Waits for a signal to the session, and returns its payload. Like `sleep`, this does not occupy the worker. Returns
     * `undefined` if there is none within `timeout` milliseconds.
     */
    signal(name: string, timeout?: number): Promise<any>;
}
export interface WorkerOptions extends ConnectionOptions {
    /** Number of tasks that run at the same time; by default 8. */
    capacity?: number;
    /** By default the names of the machine and the process. */
    name?: string;
    /** Gets a text when a connection is lost or found, and when a handler throws an error; by default `console.error`. */
    log?: (line: string) => void;
}
/** Runs the tasks of its queues. `urls` are gRPC URLs of nodes. One is enough: the worker learns the others. */
export declare class Worker {
    #private;
    /** The nodes that the worker knows. */
    urls: string[];
    constructor(urls: string | readonly string[], options?: WorkerOptions);
    /** Registers the handler of a queue. */
    task(queue: string, handler: Handler): this;
    /** Takes no more tasks. `run` returns once the running ones are finished and recorded. */
    stop(): void;
    /**
     * Runs until `stop` is called or, unless told otherwise, the process gets SIGINT or SIGTERM.
     *
     * Throws an {@link OrchestraError} if the cluster rejects the token, the name or a queue. Unreachable nodes are no
     * error: the worker keeps trying.
     */
    run(options?: {
        handleSignals?: boolean;
    }): Promise<void>;
}
