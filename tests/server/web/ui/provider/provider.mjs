// A real OpenID provider on loopback: node provider.mjs PORT REDIRECT_URI...
// Every login name is an account, in the group of that name. Each line on stdin replaces the signing key.
import { generateKeyPairSync, randomUUID } from "node:crypto";
import { createServer } from "node:http";
import { createInterface } from "node:readline";
import Provider from "oidc-provider";
import { createMemoryAdapter } from "oidc-provider/lib/adapters/memory_adapter.js";

const [port, ...redirects] = process.argv.slice(2);
const origins = redirects.map((uri) => new URL(uri).origin);
// A new key needs a new provider, which has to know the sessions and refresh tokens of the old one.
const adapter = createMemoryAdapter();

function withNewKey() {
  const key = generateKeyPairSync("ec", { namedCurve: "P-256" }).privateKey.export({ format: "jwk" });
  const client = { token_endpoint_auth_method: "none", id_token_signed_response_alg: "ES256", grant_types: ["authorization_code", "refresh_token"] };
  return new Provider(`http://localhost:${port}`, {
    adapter,
    clients: [{ client_id: "cqueue-page", redirect_uris: redirects, ...client }],
    jwks: { keys: [{ ...key, kid: randomUUID() }] },
    cookies: { keys: ["only for tests"] },
    claims: { openid: ["sub"], profile: ["groups"] },
    conformIdTokenClaims: false,
    pkce: { required: () => true },
    clientBasedCORS: (_, origin) => origins.includes(origin),
    issueRefreshToken: () => true,
    findAccount: (_, sub) => ({ accountId: sub, claims: () => ({ sub, groups: [sub] }) }),
  }).callback();
}

let respond = withNewKey();
createServer((request, response) => {
  // The provider's own forms would load a font from the internet.
  response.setHeader("Content-Security-Policy", "default-src 'self' 'unsafe-inline'");
  respond(request, response);
}).listen(port, "127.0.0.1", () => console.log("ready"));
for await (const _ of createInterface({ input: process.stdin })) {
  respond = withNewKey();
  console.log("ready");
}
process.exit();
