/** Connections to the nodes of a cluster, and the messages that they exchange. */

import { once } from "node:events";
import { existsSync, readFileSync } from "node:fs";
import { connect, isIP } from "node:net";
import { checkServerIdentity } from "node:tls";
import {
  type ClientOptions,
  Client as Connection,
  connectivityState,
  credentials,
  Metadata,
  status,
} from "@grpc/grpc-js";
import { loadFileDescriptorSetFromBuffer, type MethodDefinition } from "@grpc/proto-loader";
import { DESCRIPTORS } from "./api.generated.js";
import type { Methods } from "./generated/messages.js";
import { type Credentials, TokenSource } from "./tokens.js";

const KEEPALIVE_MS = 3_000;
/** No attempt to connect takes longer than this. */
const CONNECT_MS = 2_000;
const OPTIONS: ClientOptions = {
  "grpc.keepalive_time_ms": KEEPALIVE_MS,
  "grpc.keepalive_timeout_ms": KEEPALIVE_MS,
  "grpc.keepalive_permit_without_calls": 1,
  // A page of calls can have several whole values.
  "grpc.max_receive_message_length": -1,
  // With the default of 64 KiB, a large value would take a thousand round trips.
  "grpc-node.flow_control_window": 1 << 20,
  // Pauses between attempts to connect are up to the caller.
  "grpc.initial_reconnect_backoff_ms": 50,
  "grpc.max_reconnect_backoff_ms": 1_000,
};
/** Where Debian and Red Hat keep the authorities that they trust. */
const AUTHORITIES = ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt"];

/** The API, from `/proto`. Fields have the names that they have there. */
const API = loadFileDescriptorSetFromBuffer(Buffer.from(DESCRIPTORS, "base64"), {
  longs: Number,
  defaults: true,
  oneofs: true,
});

/** A message to send. Fields that are missing have their defaults. */
export type Draft<T> = T extends Buffer | string | number | boolean | null | undefined
  ? T
  : T extends (infer Item)[]
    ? Draft<Item>[]
    : { [Field in keyof T]?: Draft<T[Field]> };

export type MethodName = keyof Methods;
export type Request<Name extends MethodName> = Draft<Methods[Name]["request"]>;
export type Response<Name extends MethodName> = Methods[Name]["response"];
type Method<Name extends MethodName> = MethodDefinition<Request<Name>, Response<Name>>;

/** The methods of all services. No two have the same name. */
const METHODS = Object.assign({}, ...Object.values(API).filter((definition) => !("format" in definition)));

export function method<Name extends MethodName>(name: Name): Method<Name> {
  return METHODS[name];
}

/** A message as protobuf describes it. */
interface Descriptor {
  name: string;
  field: { name: string; label: string; type: string; typeName: string }[];
  nestedType: Descriptor[];
}

/** The fields of each message, by its name without those around it. */
export const FIELDS = new Map(
  Object.values(API)
    .flatMap((definition) => ("format" in definition ? [definition.type as Descriptor] : []))
    .flatMap((message) => [message, ...(message.nestedType ?? [])])
    .map(({ name, field }) => [name, field]),
);

/** Settings that all nodes of a cluster share. */
export interface ConnectionOptions extends Credentials {
  /** Certificates of the authorities to trust, as PEM; by default the file `$ORCHESTRA_CA`, or those of the system. */
  ca?: string | Buffer;
}

/** Opens connections. */
export class Connector {
  readonly #ca: Buffer | null;
  readonly #region?: string;
  readonly tokens: TokenSource;

  constructor(options: ConnectionOptions, region?: string) {
    this.tokens = new TokenSource(options);
    this.#region = region;
    const path = process.env.ORCHESTRA_CA || AUTHORITIES.find((path) => existsSync(path));
    this.#ca = options.ca ? Buffer.from(options.ca) : path ? readFileSync(path) : null;
  }

  /** The headers of a call, with the token that was last got. */
  get metadata(): Metadata {
    const metadata = new Metadata();
    if (this.tokens.current) metadata.set("authorization", `Bearer ${this.tokens.current}`);
    if (this.#region) metadata.set("orchestra-region", this.#region);
    return metadata;
  }

  /** Opens a connection to a node. Connects when it is used. */
  open(url: string): Connection {
    const [target, host] = [address(url), bare(place(url).host)];
    if (new URL(url).protocol !== "https:") return new Connection(target, credentials.createInsecure(), OPTIONS);
    if (!isIP(host)) return new Connection(target, credentials.createSsl(this.#ca), OPTIONS);
    // The library always sends a server name, and Node.js refuses an address as one. The certificate must have it.
    const verified = credentials.createSsl(this.#ca, null, null, {
      checkServerIdentity: (_, certificate) => checkServerIdentity(host, certificate),
    });
    const names = { "grpc.ssl_target_name_override": "address.invalid", "grpc.default_authority": target };
    return new Connection(target, verified, { ...OPTIONS, ...names });
  }
}

/** Calls that begin together share one probe: a node takes only so many connections from one address. */
const probes = new WeakMap<Connection, Promise<void>>();

/** Fails if a node cannot be reached. By itself, the library would wait for a silent one for minutes. */
export async function reach(connection: Connection, url: string): Promise<void> {
  if (connection.getChannel().getConnectivityState(false) === connectivityState.READY) return;
  const probing = probes.get(connection) ?? probe(url).finally(() => probes.delete(connection));
  probes.set(connection, probing);
  await probing;
}

async function probe(url: string): Promise<void> {
  const { host, port } = place(url);
  const socket = connect({ host: bare(host), port });
  try {
    await once(socket, "connect", { signal: AbortSignal.timeout(CONNECT_MS) });
  } catch (error) {
    const message = error instanceof Error && error.name !== "AbortError" ? error.message : "no response";
    throw Object.assign(new Error(message), { code: status.UNAVAILABLE });
  } finally {
    socket.destroy();
  }
}

/** The value of a header in the metadata of a response, or an empty string. */
export function header(metadata: Metadata | undefined, name: string): string {
  return String(metadata?.get(name)[0] ?? "");
}

/** The error that a call would have failed with, for one that arrives within a message. */
export function asCallError(code: status, name: string, details: string, retryAfterMs: number): Error {
  const metadata = new Metadata();
  if (name) metadata.set("orchestra-code", name);
  if (retryAfterMs) metadata.set("retry-after", String(retryAfterMs / 1_000));
  return Object.assign(new Error(details), { code, details, metadata });
}

/** Host and port of a node, as the cluster names them. */
export function address(url: string): string {
  const { host, port } = place(url);
  return `${host}:${port}`;
}

/** A host without the brackets that an IPv6 address has in a URL. */
function bare(host: string): string {
  return host.replace(/^\[|\]$/g, "");
}

function place(url: string): { host: string; port: number } {
  const { protocol, hostname, port } = new URL(url);
  return { host: hostname, port: Number(port) || (protocol === "https:" ? 443 : 80) };
}

/** Checks the URLs of nodes: a missing scheme is the most common mistake. */
export function checkUrls(urls: string | readonly string[]): string[] {
  const all = [urls].flat();
  if (all.length === 0) throw new TypeError("expected the URL of at least one node, such as http://127.0.0.1:7101");
  for (const url of all) {
    if (!/^https?:\/\/[^/]/.test(url) || !URL.canParse(url)) {
      throw new TypeError(`${JSON.stringify(url)}: expected the gRPC URL of a node, such as http://127.0.0.1:7101`);
    }
  }
  return all;
}
