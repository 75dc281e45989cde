/** For your tests, with any test runner: `runHandler` needs no node, and `TestNode` is a real one. */

import { type ChildProcess, spawn } from "node:child_process";
import { once } from "node:events";
import { closeSync, mkdtempSync, openSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { type AddressInfo, createServer } from "node:net";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { Client } from "./client.js";
import { type Duration, milliseconds } from "./duration.js";
import type { SessionHandle } from "./handle.js";
import type { WaitOptions } from "./sessions.js";
import type { Worker } from "./worker.js";

export { Chat } from "./chat.js";
export { ReplayDiffers } from "./differences.js";
export { type HandlerRun, type RunHandlerOptions, runHandler } from "./handler-runs.js";
export type { Decide, Signal } from "./script.js";

const START_MS = 60_000;
const POLL_MS = 20;

export interface TestNodeOptions {
  /** The program; by default `$ORCHESTRA_BINARY`, or `orchestra` in the `PATH`. */
  binary?: string;
  /** The text of a configuration file. */
  config?: string;
  /** What the simulated vendor replies to prompts that contain a text. */
  replies?: { contains: string; reply: unknown }[];
}

/**
 * `orchestra dev` on free ports and in a temporary directory. It ignores the `ORCHESTRA_…` settings of this process.
 */
export class TestNode {
  /** The gRPC URL, for clients and workers. */
  readonly url: string;
  readonly httpUrl: string;
  readonly client: Client;
  readonly #directory = mkdtempSync(join(tmpdir(), "orchestra-"));
  readonly #binary: string;
  readonly #arguments: string[];
  readonly #workers: Worker[] = [];
  readonly #running: Promise<unknown>[] = [];
  #process?: ChildProcess;

  private constructor([http, grpc, peer]: string[], options: TestNodeOptions) {
    const binary = options.binary ?? (process.env.ORCHESTRA_BINARY || "orchestra");
    this.#binary = binary.includes("/") ? resolve(binary) : binary;
    this.#arguments = ["dev", "--skip-time", `--http=${http}`, `--grpc=${grpc}`, `--peer=${peer}`];
    const files = { config: options.config, replies: options.replies && JSON.stringify(options.replies) };
    for (const [name, text] of Object.entries(files)) {
      if (text === undefined) continue;
      writeFileSync(join(this.#directory, name), text);
      this.#arguments.push(`--${name}=${name}`);
    }
    [this.url, this.httpUrl] = [`http://${grpc}`, `http://${http}`];
    this.client = new Client(this.url, { region: "" });
  }

  /** Starts a node, and waits until it takes requests. End it with `stop`. */
  static async start(options: TestNodeOptions = {}): Promise<TestNode> {
    const node = new TestNode(await freeAddresses(3), options);
    try {
      await node.restart();
    } catch (error) {
      await node.stop();
      throw error;
    }
    return node;
  }

  /** Runs a worker until `stop`. */
  serve(worker: Worker): void {
    this.#workers.push(worker);
    this.#running.push(worker.run({ handleSignals: false }));
  }

  /** Lets the node's clock jump, for all its sessions. Timers that are due have fired when this returns. */
  async skip(duration: Duration): Promise<void> {
    await this.client.request("POST", "/v1/clock/skip", { body: { by_ms: Math.ceil(milliseconds(duration, "skip")) } });
  }

  /** Like `session.result`, but whenever the session has nothing to do, time jumps to its next timer. */
  async result<Output>(session: SessionHandle<Output>, options?: WaitOptions): Promise<Output> {
    const result = session.result(options);
    const isOver = result.then(
      () => true,
      () => true,
    );
    while (!(await Promise.race([isOver, sleep(POLL_MS, false)]))) {
      await this.client.request("POST", "/v1/clock/skip", { body: { session: session.id } });
    }
    return result;
  }

  /** Ends the node as `kill -9` does. */
  async kill(): Promise<void> {
    const child = this.#process;
    if (child?.pid && child.kill("SIGKILL")) await once(child, "exit");
  }

  /** Kills the node if it runs, and starts it with the same data and ports. */
  async restart(): Promise<void> {
    await this.kill();
    const log = join(this.#directory, "log");
    const output = openSync(log, "a");
    const env = Object.fromEntries(Object.entries(process.env).filter(([name]) => !name.startsWith("ORCHESTRA_")));
    const child = spawn(this.#binary, this.#arguments, {
      cwd: this.#directory,
      env,
      stdio: ["ignore", output, output],
    });
    closeSync(output);
    this.#process = child;
    await once(child, "spawn").catch((cause) => {
      throw new Error(`cannot run ${this.#binary}: put \`orchestra\` into the PATH, or set ORCHESTRA_BINARY`, {
        cause,
      });
    });
    const kill = () => child.kill("SIGKILL");
    process.on("exit", kill);
    child.on("exit", () => process.off("exit", kill));
    const until = performance.now() + START_MS;
    while (!(await fetch(`${this.httpUrl}/health/ready`).catch(() => undefined))?.ok) {
      if (child.exitCode !== null || child.signalCode || performance.now() > until) {
        throw new Error(`the node did not start:\n${readFileSync(log, "utf8")}`);
      }
      await sleep(POLL_MS);
    }
  }

  /** Ends the workers without waiting for their tasks, and the node. Removes its data. */
  async stop(): Promise<void> {
    for (const worker of this.#workers) worker.stop({ abort: true });
    await Promise.allSettled(this.#running);
    this.client.close();
    await this.kill();
    rmSync(this.#directory, { recursive: true, force: true });
  }
}

/** All are held at once, so that they differ. */
async function freeAddresses(count: number): Promise<string[]> {
  const servers = Array.from({ length: count }, () => createServer().listen(0, "127.0.0.1"));
  await Promise.all(servers.map((server) => once(server, "listening")));
  const addresses = servers.map((server) => `127.0.0.1:${(server.address() as AddressInfo).port}`);
  await Promise.all(servers.map((server) => once(server.close(), "close")));
  return addresses;
}
