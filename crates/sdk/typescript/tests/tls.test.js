// The SDK checks a node's certificate against the host of its URL, be that a name or an address.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { promisify } from "node:util";
import { Server, ServerCredentials } from "@grpc/grpc-js";
import { Connector, method } from "../dist/connection.js";

test("a node is reached by every host that its certificate names, and by no other", async (t) => {
  const directory = mkdtempSync(join(tmpdir(), "certs-"));
  t.after(() => rmSync(directory, { recursive: true }));
  execFileSync(process.env.BINARY, ["certs", "dev", "--out", directory], { stdio: "ignore" });
  const read = (name) => readFileSync(join(directory, name));
  const secure = ServerCredentials.createSsl(null, [{ private_key: read("node.key"), cert_chain: read("node.pem") }]);
  const [server, GetSession] = [new Server(), method("GetSession")];
  server.addService({ GetSession }, { GetSession: (call, answer) => answer(null, { json: call.getHost() }) });
  t.after(() => server.forceShutdown());
  const ask = async (address, host = address) => {
    const port = await promisify(server.bindAsync).call(server, `${address}:0`, secure);
    const connection = new Connector({ ca: read("ca.pem") }).open(`https://${host}:${port}`);
    t.after(() => connection.close());
    const { path, requestSerialize, responseDeserialize } = GetSession;
    const call = promisify(connection.makeUnaryRequest).bind(connection);
    assert.equal((await call(path, requestSerialize, responseDeserialize, {})).json, `${host}:${port}`);
  };
  await ask("127.0.0.1");
  await ask("127.0.0.1", "localhost");
  await assert.rejects(ask("127.0.0.2"), /127\.0\.0\.2 is not in the cert's list/);
});
