/** Connections to the nodes of a cluster, and the messages that they exchange. */
import { Client as Connection, Metadata } from "@grpc/grpc-js";
import { type MethodDefinition } from "@grpc/proto-loader";
export type Message = Record<string, any>;
export type Method = MethodDefinition<Message, Message>;
/** A method, such as `SessionService/GetSession`. */
export declare function method(path: string): Method;
/** The cluster refused a request, or could not be reached. */
export declare class OrchestraError extends Error {
    readonly name = "OrchestraError";
    /** Stable, such as `not_found`; the HTTP API documents the codes. */
    readonly code: string;
    constructor(code: string, message: string);
}
/** Settings that all nodes of a cluster share. */
export interface ConnectionOptions {
    /** By default `$ORCHESTRA_TOKEN`. */
    token?: string;
    /** Certificates of the authorities to trust, as PEM; by default the file `$ORCHESTRA_CA`, or those of the system. */
    ca?: string | Buffer;
}
/** Opens connections. */
export declare class Connector {
    #private;
    readonly metadata: Metadata;
    constructor(options: ConnectionOptions, region?: string);
    /** Opens a connection to a node. Connects when it is used. */
    open(url: string): Connection;
}
/** Fails if a node cannot be reached. By itself, the library would wait for a silent one for minutes. */
export declare function reach(connection: Connection, url: string): Promise<void>;
/** Host and port of a node, as the cluster names them. */
export declare function address(url: string): string;
/** Checks the URLs of nodes: a missing scheme is the most common mistake. */
export declare function checkUrls(urls: string | readonly string[]): string[];
