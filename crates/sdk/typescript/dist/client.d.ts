/** Client for sessions. */
import { type ConnectionOptions, type Message } from "./connection.js";
export interface ClientOptions extends ConnectionOptions {
    /**
     * With URLs of routers, the region where new sessions live; by default `$ORCHESTRA_REGION`. If neither is given, their
     * keys decide.
     */
    region?: string;
}
export interface StartOptions {
    /**
     * Equal starts with the same key are one session, for as long as the cluster remembers it: by default until 7 days
     * after its end. Without a key, only the client's own repetitions are recognized.
     */
    key?: string;
    labels?: Record<string, string>;
    /** Sessions with the same lock run one at a time, or as many at once as `lockLimit` says. */
    lock?: string;
    lockLimit?: number;
    /** How long the session holds the lock at least, in milliseconds: no more than `lockLimit` begin within that time. */
    lockHold?: number;
    /** Who goes first among those that wait for a lock or a worker. */
    priority?: "highest" | "high" | "normal" | "low" | "lowest";
    /** While tasks wait for a worker, those of sessions with different keys take turns, whatever their priority. */
    fairnessKey?: string;
    /** How long the session waits before it begins, in milliseconds. */
    delay?: number;
    /** By default what the workflow says. */
    durability?: "local" | "geo";
}
export interface Session {
    id: string;
    status: "queued" | "running" | "waiting" | "completed" | "failed" | "canceled";
    /** Output of a completed session. Above 8 MiB it is missing, and `details.output_url` says where it is. */
    output: unknown;
    /** Why it failed. */
    error?: {
        class: string;
        code: string;
        message: string;
    };
    /** The session with its steps, as in the HTTP API. */
    details: Message;
}
/** An event in the history of a session. */
export interface Event {
    seq: number;
    /** Such as `step_completed`. */
    type: string;
    /** The step that it is about. */
    step?: string;
    /** Its details, which depend on the type. */
    data: Message;
    /** RFC 3339. */
    at: string;
}
/**
 * Starts sessions, reads them, and sends them signals and decisions.
 *
 * `urls` are gRPC URLs of nodes, also of a standby cluster. While one does not respond, the next is asked, for up to 20
 * seconds. Failures are {@link OrchestraError}s.
 */
export declare class Client {
    #private;
    constructor(urls: string | readonly string[], options?: ClientOptions);
    /** Ends all calls and closes all connections. Idle connections do not keep the process running. */
    close(): void;
    /** Starts a session of a workflow, and returns its id. */
    start(workflow: string, input?: unknown, options?: StartOptions): Promise<string>;
    /**
     * Starts a session that is a single task for the workers of a queue, without a workflow. Their result is its output.
     * Returns its id.
     */
    startTask(queue: string, input?: unknown, options?: StartOptions): Promise<string>;
    /** Reads a session. With `stale`, from any node that has it, even if that lags behind. */
    get(session: string, options?: {
        stale?: boolean;
        signal?: AbortSignal;
    }): Promise<Session>;
    /**
     * Waits until a session has ended.
     *
     * `signal` ends the wait: `client.wait(id, { signal: AbortSignal.timeout(60_000) })`.
     */
    wait(session: string, options?: {
        signal?: AbortSignal;
    }): Promise<Session>;
    /** The events of a session behind the number `after`, as they happen, until the session ends. */
    events(session: string, options?: {
        after?: number;
        signal?: AbortSignal;
    }): AsyncGenerator<Event>;
    /** Sends a session a named value. */
    signal(session: string, name: string, payload?: unknown): Promise<void>;
    /** Approves a step, with another value if one is given. `step` may be missing if only one waits. */
    approve(session: string, options?: {
        step?: string;
        value?: unknown;
        reason?: string;
    }): Promise<void>;
    /** Rejects a step that waits for an approval. `step` may be missing if only one waits. */
    reject(session: string, options?: {
        step?: string;
        reason?: string;
    }): Promise<void>;
    /** Cancels a session. */
    cancel(session: string, reason?: string): Promise<void>;
    /** Runs the failed steps of a failed session again. */
    retry(session: string): Promise<void>;
    /** Deletes a session that has ended, with everything about it. Does nothing if there is no such session. */
    delete(session: string): Promise<void>;
    /** Stores a workflow under the name in its source, and returns its version. */
    applyWorkflow(source: string): Promise<number>;
}
