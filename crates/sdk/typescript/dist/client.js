/** Client for sessions. */
import { randomUUID } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";
import { status } from "@grpc/grpc-js";
import { Connector, checkUrls, method, OrchestraError, reach, } from "./connection.js";
/** How long a request is repeated while no node takes it: longer than any election or takeover. */
const PATIENCE_MS = 20_000;
const PAUSE_MIN_MS = 50;
const PAUSE_MAX_MS = 1_000;
/** An open stream has lasted longer than any attempt to connect. */
const CONNECTED_AFTER_MS = 5_000;
const RETRYABLE = [status.UNAVAILABLE, status.RESOURCE_EXHAUSTED, status.DEADLINE_EXCEEDED];
/**
 * Starts sessions, reads them, and sends them signals and decisions.
 *
 * `urls` are gRPC URLs of nodes, also of a standby cluster. While one does not respond, the next is asked, for up to 20
 * seconds. Failures are {@link OrchestraError}s.
 */
export class Client {
    #urls;
    #connector;
    #connections = new Map();
    #closed = new AbortController();
    #current = 0;
    constructor(urls, options = {}) {
        this.#urls = checkUrls(urls);
        this.#connector = new Connector(options, options.region ?? process.env.ORCHESTRA_REGION);
    }
    /** Ends all calls and closes all connections. Idle connections do not keep the process running. */
    close() {
        this.#closed.abort(new OrchestraError("closed", "the client is closed"));
        for (const connection of this.#connections.values())
            connection.close();
    }
    /** Starts a session of a workflow, and returns its id. */
    async start(workflow, input = null, options = {}) {
        return this.#start({ workflow }, input, options);
    }
    /**
     * Starts a session that is a single task for the workers of a queue, without a workflow. Their result is its output.
     * Returns its id.
     */
    async startTask(queue, input = null, options = {}) {
        return this.#start({ queue }, input, options);
    }
    async #start(what, input, options) {
        const started = await this.#call("StartSession", {
            ...what,
            input_json: JSON.stringify(input),
            idempotency_key: options.key || randomUUID(),
            // As the message has them on the wire.
            labels: Object.entries(options.labels ?? {}).map(([key, value]) => ({ key, value })),
            lock_key: options.lock,
            lock_limit: options.lock ? (options.lockLimit ?? 1) : 0,
            lock_hold_ms: Math.round(options.lockHold ?? 0),
            priority: options.priority,
            fairness_key: options.fairnessKey,
            delay_ms: Math.round(options.delay ?? 0),
            durability: options.durability,
        });
        return started.id;
    }
    /** Reads a session. With `stale`, from any node that has it, even if that lags behind. */
    async get(session, options = {}) {
        const found = await this.#call("GetSession", { id: session, stale: options.stale }, options.signal);
        const details = JSON.parse(found.json);
        const { id, status, output, error } = details;
        return { id, status, output, error, details };
    }
    /**
     * Waits until a session has ended.
     *
     * `signal` ends the wait: `client.wait(id, { signal: AbortSignal.timeout(60_000) })`.
     */
    async wait(session, options = {}) {
        for (;;) {
            const found = await this.get(session, options);
            if (hasEnded(found))
                return found;
            for await (const _ of this.events(session, { after: found.details.events - 1, ...options }))
                ;
        }
    }
    /** The events of a session behind the number `after`, as they happen, until the session ends. */
    async *events(session, options = {}) {
        const signal = this.#signal(options.signal);
        const { path, requestSerialize, responseDeserialize } = method("SessionService/StreamEvents");
        let after = options.after ?? -1;
        let retry = new Retry(signal);
        for (;;) {
            const began = Date.now();
            const [url, connection] = this.#connection();
            let cancel = () => { };
            try {
                await reach(connection, url);
                signal.throwIfAborted();
                const request = { id: session, from_seq: after + 1, follow: true };
                const metadata = this.#connector.metadata;
                const stream = connection.makeServerStreamRequest(path, requestSerialize, responseDeserialize, request, metadata);
                cancel = () => stream.cancel();
                signal.addEventListener("abort", cancel);
                for await (const { seq, type, step, data_json, at } of stream) {
                    after = seq;
                    retry = new Retry(signal);
                    yield { seq, type, step: step || undefined, data: JSON.parse(data_json), at };
                }
                const found = await this.get(session, { signal });
                if (hasEnded(found) && found.details.events <= after + 1)
                    return;
                // The node is stopping.
                this.#leave(url);
                await pause(PAUSE_MIN_MS, signal);
            }
            catch (error) {
                // It was open, however long ago the last event was.
                if (Date.now() - began > CONNECTED_AFTER_MS)
                    retry = new Retry(signal);
                await retry.pause(error);
                this.#leave(url);
            }
            finally {
                signal.removeEventListener("abort", cancel);
                cancel();
            }
        }
    }
    /** Sends a session a named value. */
    async signal(session, name, payload = null) {
        const payload_json = JSON.stringify(payload);
        await this.#call("SignalSession", { id: session, name, payload_json, idempotency_key: randomUUID() });
    }
    /** Approves a step, with another value if one is given. `step` may be missing if only one waits. */
    async approve(session, options = {}) {
        const { value, ...rest } = options;
        const decision = value === undefined ? "approve" : "edit";
        const value_json = value === undefined ? "" : JSON.stringify(value);
        await this.#call("ApproveStep", { id: session, decision, value_json, ...rest, idempotency_key: randomUUID() });
    }
    /** Rejects a step that waits for an approval. `step` may be missing if only one waits. */
    async reject(session, options = {}) {
        await this.#call("ApproveStep", { id: session, decision: "reject", ...options, idempotency_key: randomUUID() });
    }
    /** Cancels a session. */
    async cancel(session, reason = "") {
        await this.#call("CancelSession", { id: session, reason, idempotency_key: randomUUID() });
    }
    /** Runs the failed steps of a failed session again. */
    async retry(session) {
        await this.#call("RetrySession", { id: session, idempotency_key: randomUUID() });
    }
    /** Deletes a session that has ended, with everything about it. Does nothing if there is no such session. */
    async delete(session) {
        try {
            await this.#call("DeleteSession", { id: session });
        }
        catch (error) {
            if (!(error instanceof OrchestraError && error.code === "not_found"))
                throw error;
        }
    }
    /** Stores a workflow under the name in its source, and returns its version. */
    async applyWorkflow(source) {
        return (await this.#call("ApplyWorkflow", { source })).version;
    }
    /** Aborted with the given signal, or when the client is closed. */
    #signal(given) {
        const signal = given ? AbortSignal.any([given, this.#closed.signal]) : this.#closed.signal;
        signal.throwIfAborted();
        return signal;
    }
    /** The node to ask, and a connection to it. */
    #connection() {
        const url = this.#urls[this.#current % this.#urls.length];
        const connection = this.#connections.get(url) ?? this.#connector.open(url);
        this.#connections.set(url, connection);
        return [url, connection];
    }
    /** Asks another node from now on, unless another call has seen to that. */
    #leave(url) {
        if (this.#urls[this.#current % this.#urls.length] === url)
            this.#current++;
    }
    /**
     * Calls a method, again and at other nodes if need be. Every request that changes something has a key, so a repetition
     * has no further effect.
     */
    async #call(name, request, given) {
        const signal = this.#signal(given);
        const { path, requestSerialize, responseDeserialize } = method(`SessionService/${name}`);
        const retry = new Retry(signal);
        for (;;) {
            const [url, connection] = this.#connection();
            let cancel = () => { };
            try {
                await reach(connection, url);
                signal.throwIfAborted();
                return await new Promise((resolve, reject) => {
                    const options = { deadline: Date.now() + PATIENCE_MS };
                    const answered = (error, response) => error ? reject(error) : resolve(response);
                    const { metadata } = this.#connector;
                    const call = connection.makeUnaryRequest(...[path, requestSerialize, responseDeserialize, request, metadata, options, answered]);
                    cancel = () => call.cancel();
                    signal.addEventListener("abort", cancel);
                });
            }
            catch (error) {
                await retry.pause(error);
                this.#leave(url);
            }
            finally {
                signal.removeEventListener("abort", cancel);
            }
        }
    }
}
function hasEnded(session) {
    return ["completed", "failed", "canceled"].includes(session.status);
}
async function pause(ms, signal) {
    await sleep(ms, undefined, { signal }).catch(() => { });
    signal.throwIfAborted();
}
/** When a request is repeated. */
class Retry {
    #until = Date.now() + PATIENCE_MS;
    #signal;
    #pause = PAUSE_MIN_MS;
    constructor(signal) {
        this.#signal = signal;
    }
    /** Waits before the next attempt. Throws what a repetition would not change. */
    async pause(error) {
        this.#signal.throwIfAborted();
        const { code, details, message, metadata } = error;
        // Not from the cluster.
        if (code === undefined || !(code in status))
            throw error;
        const asked = Number(metadata?.get("retry-after")[0] ?? 0) * 1_000;
        const ms = Math.max(this.#pause, asked);
        if (!RETRYABLE.includes(code) || Date.now() + ms > this.#until) {
            const name = String(metadata?.get("orchestra-code")[0] ?? status[code].toLowerCase());
            throw new OrchestraError(name, details || message || name);
        }
        await pause(asked ? ms : ms * (0.5 + Math.random() / 2), this.#signal);
        this.#pause = Math.min(ms * 2, PAUSE_MAX_MS);
    }
}
