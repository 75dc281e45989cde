// A real OpenID Connect issuer on loopback, which gives JWTs to one service.

import { generateKeyPairSync } from "node:crypto";
import { once } from "node:events";
import { createServer } from "node:http";
import Provider from "oidc-provider";

const CLIENT = { client_id: "billing", client_secret: "the secret of the client" };
const RESOURCE = "urn:orchestra";
const KEY_TYPES = {
  RS256: ["rsa", { modulusLength: 2048 }],
  ES256: ["ec", { namedCurve: "P-256" }],
  EdDSA: ["ed25519", {}],
};

export function newKey(alg, kid) {
  return { ...generateKeyPairSync(...KEY_TYPES[alg]).privateKey.export({ format: "jwk" }), alg, kid };
}

function provider(url, keys) {
  const [{ alg, kid }] = keys;
  const client = { grant_types: ["client_credentials"], response_types: [], id_token_signed_response_alg: alg };
  return new Provider(url, {
    clients: [{ ...CLIENT, ...client, redirect_uris: [], token_endpoint_auth_method: "client_secret_post" }],
    jwks: { keys },
    ttl: { ClientCredentials: 600 },
    extraTokenClaims: () => ({ org: "shop" }),
    features: {
      devInteractions: { enabled: false },
      clientCredentials: { enabled: true },
      resourceIndicators: {
        enabled: true,
        getResourceServerInfo: (_context, resource) => ({
          scope: "sessions",
          audience: resource === RESOURCE ? "orchestra" : resource,
          accessTokenFormat: "jwt",
          jwt: { sign: { alg, kid } },
        }),
      },
    },
  });
}

export async function startIssuer(keys) {
  const server = createServer().listen(0, "127.0.0.1");
  await once(server, "listening");
  const url = `http://127.0.0.1:${server.address().port}`;
  let answer = provider(url, keys).callback();
  let fetches = 0;
  server.on("request", (request, response) => {
    fetches += Number(request.url === "/jwks");
    answer(request, response);
  });
  return {
    url,
    // How often its keys have been fetched.
    fetches: () => fetches,
    // Publishes these keys, and signs with the first from now on.
    rotate: (next) => {
      answer = provider(url, next).callback();
    },
    token: async (resource = RESOURCE) => {
      const body = new URLSearchParams({ ...CLIENT, grant_type: "client_credentials", scope: "sessions", resource });
      const answered = await (await fetch(`${url}/token`, { method: "POST", body })).json();
      if (!answered.access_token) throw new Error(JSON.stringify(answered));
      return answered.access_token;
    },
    stop: () => {
      server.close();
      server.closeAllConnections();
    },
  };
}
