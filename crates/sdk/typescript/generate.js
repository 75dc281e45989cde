// Writes src/generated/ from /proto, the OpenAPI document and the list of errors. With `--check`, only compares.

import { execFileSync } from "node:child_process";
import { readdirSync, readFileSync, writeFileSync } from "node:fs";
import { fileURLToPath } from "node:url";
import protobuf from "protobufjs";

const path = (name) => fileURLToPath(new URL(name, import.meta.url));
const read = (name) => readFileSync(path(`../../../${name}`), "utf8");

/** The schemas of the HTTP API that gRPC responses carry as JSON. */
const DOCUMENTS = [
  "Session",
  "SessionSummary",
  "Description",
  "InboxPage",
  "CallPage",
  "BudgetKeyPage",
  "BudgetList",
  "QueueList",
  "WorkerList",
];
/** What the SDK finds out by itself. */
const OWN_ERRORS = [
  ["closed", "The client is closed."],
  ["refused", "The cluster has rejected the token, the name or a queue of a worker."],
  ["unimplemented", "The request needs a later release of the node."],
  ["wrong_port", "The URL is that of a node's HTTP port. The message says which port is needed."],
];

function comment(text) {
  if (!text) return "";
  const lines = text
    .replaceAll(/\s+/g, " ")
    .replaceAll("*/", "*\\/")
    .match(/\S.{0,104}(?= |$)/g);
  return lines.length === 1 ? `/** ${lines[0]} */\n` : `/**\n${lines.map((line) => ` * ${line}\n`).join("")} */\n`;
}

function messages() {
  const root = new protobuf.Root();
  for (const file of readdirSync(path("../../../proto/orchestra/v1")).sort()) {
    protobuf.parse(read(`proto/orchestra/v1/${file}`), root, { keepCase: true, alternateCommentMode: true });
  }
  const { nestedArray: all } = root.resolveAll().lookup("orchestra.v1");
  const nameOf = (type) => type.fullName.replace(".orchestra.v1.", "").replaceAll(".", "");
  const field = (field) => {
    const scalar = { string: "string", bool: "boolean", bytes: "Buffer" }[field.type] ?? "number";
    const isMessage = field.resolvedType instanceof protobuf.Type;
    const type = isMessage ? nameOf(field.resolvedType) : scalar;
    if (field.map) return `${field.name}: { key: string; value: ${type} }[]`;
    if (field.repeated) return `${field.name}: ${type}[]`;
    if (field.partOf) return `${field.name}?: ${type}`;
    return isMessage ? `${field.name}?: ${type} | null` : `${field.name}: ${type}`;
  };
  const message = (type) => {
    const fields = type.fieldsArray.map((one) => `${comment(one.comment)}${field(one)};\n`).join("");
    const body = fields ? `interface ${nameOf(type)} {\n${fields}}` : `type ${nameOf(type)} = object;`;
    const inner = type.nestedArray.filter((one) => one instanceof protobuf.Type).flatMap(message);
    return [`${comment(type.comment)}export ${body}`, ...inner];
  };
  const methods = all
    .flatMap((service) => service.methodsArray ?? [])
    .map((one) => `${one.name}: { request: ${one.requestType}; response: ${one.responseType} };\n`);
  const types = all.filter((one) => one instanceof protobuf.Type).flatMap(message);
  return [`export interface Methods {\n${methods.join("")}}`, ...types];
}

function documents() {
  const { schemas } = JSON.parse(read("crates/api/openapi.json")).components;
  const needed = new Set(DOCUMENTS);
  const typeOf = (schema) => {
    if (schema.$ref) {
      const name = schema.$ref.split("/").at(-1);
      needed.add(name);
      return name;
    }
    const values = schema.enum ?? ("const" in schema && [schema.const]);
    if (values) return values.map((value) => JSON.stringify(value)).join(" | ");
    const choices = schema.anyOf ?? schema.oneOf;
    if (choices) return choices.map(typeOf).join(" | ");
    if (Array.isArray(schema.type)) return schema.type.map((type) => typeOf({ ...schema, type })).join(" | ");
    if (schema.type === "array") return `(${typeOf(schema.items ?? {})})[]`;
    if (schema.type !== "object") return { integer: "number", undefined: "Value" }[schema.type] ?? schema.type;
    if (!schema.properties) return `Record<string, ${typeOf(schema.additionalProperties ?? {})}>`;
    const property = ([name, inner]) =>
      `${comment(inner.description)}"${name}"${schema.required?.includes(name) ? "" : "?"}: ${typeOf(inner)};\n`;
    return `{\n${Object.entries(schema.properties).map(property).join("")}}`;
  };
  const types = ['import type { Value } from "../json.js";'];
  // The set grows while it is read.
  for (const name of needed) {
    types.push(`${comment(schemas[name].description)}export type ${name} = ${typeOf(schemas[name])};`);
  }
  return types;
}

function errors() {
  const rows = read("docs/reference/errors.md").matchAll(/^\| `(\w+)` \|[^|]+\|[^|]+\| (.+) \|$/gm);
  const classes = [...[...rows].map((row) => row.slice(1)), ...OWN_ERRORS].map(([code, meaning]) => {
    const name = code.replaceAll(/(?:^|_)(.)/g, (_, letter) => letter.toUpperCase());
    return `${comment(meaning)}export class ${name} extends OrchestraError { static readonly code = "${code}"; }`;
  });
  return ['import { OrchestraError } from "../error.js";', ...classes];
}

for (const [name, generate] of Object.entries({ messages, documents, errors })) {
  const file = `src/generated/${name}.ts`;
  const input = `${["// Generated by `make generate`.", ...generate()].join("\n\n")}\n`;
  const format = ["format", `--stdin-file-path=${file}`];
  const text = execFileSync(path("node_modules/.bin/biome"), format, { input, cwd: path("."), encoding: "utf8" });
  if (!process.argv.includes("--check")) {
    writeFileSync(path(file), text);
  } else if (readFileSync(path(file), "utf8") !== text) {
    console.error(`error: crates/sdk/typescript/${file} is out of date: run \`make generate\``);
    process.exitCode = 1;
  }
}
