/**
 * Signs in at an OpenID provider, with an authorization code and PKCE (RFC 7636). The result is an ID token.
 *
 * The provider's form opens in a window of its own, so this page keeps its view and all that the user has typed. The
 * provider sends that window back to /ui, which hands the code to this page. Only this page has the secrets to redeem it.
 */

import { ask, nodes } from "./api.js";

const PROVIDER_MS_MAX = 10_000;
/** If a node refuses a token this soon after its renewal, another renewal would not help. */
const RENEWAL_MS_MIN = 10_000;

/** The client id, scope and endpoints; null: users do not sign in at a provider. */
export const provider = JSON.parse(document.querySelector('meta[name="cqueue-sign-in"]').content);

const origins = nodes.map((base) => new URL(base).origin);
/** Some providers cut the tie between a window and its opener. This channel then still connects pages of one origin. */
const channel = new BroadcastChannel("cqueue.sign-in");
/** Kept only in memory, so that no other tab and no file has it. */
let refreshToken = null;
let renewedMs = -Infinity;

const base64url = (bytes) => btoa(String.fromCharCode(...new Uint8Array(bytes))).replaceAll("+", "-").replaceAll("/", "_").replaceAll("=", "");
const random = () => base64url(crypto.getRandomValues(new Uint8Array(32)));
const bytesOf = (text) => Uint8Array.from(atob(text.replaceAll("-", "+").replaceAll("_", "/")), (sign) => sign.charCodeAt(0));
const claimsOf = (token) => JSON.parse(new TextDecoder().decode(bytesOf(token.split(".")[1])));

/** A sentence that names the groups in a token which a node has accepted; empty if that is no token of the provider. */
export function groupsIn(token) {
  if (!provider || token.split(".").length !== 3) return "";
  const claims = claimsOf(token);
  const groups = provider.groups_claim.split(",").flatMap((path) => textsAt(claims, path.trim()));
  if (groups.length > 0) return `Your groups: ${[...new Set(groups)].join(", ")}.`;
  if (claims._claim_names?.groups) return "The provider has left your groups out of the token, because they are too many.";
  return `Your token has no groups in ${provider.groups_claim}. Its claims are: ${Object.keys(claims).join(", ")}.`;
}

/** The strings in a claim, which may be nested. cqueue/server/web/auth/jwt.py has the same rule. */
function textsAt(claims, path) {
  if (claims === null || typeof claims !== "object") return [];
  if (Object.hasOwn(claims, path)) return [claims[path]].flat().filter((item) => typeof item === "string");
  const outer = Object.keys(claims).filter((name) => path.startsWith(`${name}.`));
  return outer.flatMap((name) => textsAt(claims[name], path.slice(name.length + 1)));
}

/** Let the user sign in, and return the ID token. Call this in a click, or the browser blocks the window. */
export async function signIn() {
  if (!provider.token_endpoint) throw new Error("the node has not reached the provider yet, so reload this page later");
  if (!crypto.subtle) throw new Error("open this page with https://");
  const popup = open("", "cqueue-sign-in", "popup,width=520,height=680");
  if (!popup) throw new Error("allow this page to open a window");
  const [state, nonce, verifier] = [random(), random(), random()];
  const { client_id, scope } = provider;
  const redirect_uri = `${await runningNode()}ui`;
  const code_challenge = base64url(await crypto.subtle.digest("SHA-256", new TextEncoder().encode(verifier)));
  const url = new URL(provider.authorization_endpoint);
  const query = { response_type: "code", client_id, scope, redirect_uri, state, nonce, code_challenge, code_challenge_method: "S256" };
  for (const [name, value] of Object.entries(query)) url.searchParams.set(name, value);
  popup.location = url.href;
  const response = await responseWith(state);
  if (!response.code) throw refusal(response);
  const tokens = await redeem({ grant_type: "authorization_code", code: response.code, redirect_uri, code_verifier: verifier });
  if (claimsOf(tokens.id_token).nonce !== nonce) throw new Error("the provider's token belongs to another sign-in");
  refreshToken = tokens.refresh_token ?? null;
  return tokens.id_token;
}

/** A new ID token without the user's help; null: the provider gives none. */
export async function renew() {
  if (!refreshToken || performance.now() - renewedMs < RENEWAL_MS_MIN) return null;
  const tokens = await redeem({ grant_type: "refresh_token", refresh_token: refreshToken }).catch(() => null);
  renewedMs = performance.now();
  refreshToken = tokens?.refresh_token ?? refreshToken;
  return tokens?.id_token ?? null;
}

/** If the provider has sent this window here, hand its response to the page that waits for it, and return true. */
export function handOver() {
  const response = Object.fromEntries(new URLSearchParams(location.search));
  if (!provider || !response.state) return false;
  history.replaceState(null, "", location.pathname);
  channel.postMessage(response);
  for (const origin of origins.slice(1)) opener?.postMessage(response, origin);
  close();
  return true;
}

/** The node to which the provider sends the user back: that of this page, unless it is down. */
async function runningNode() {
  for (const base of nodes) if (await ask(base, "/livez").catch(() => null)) return base;
  return nodes[0];
}

function responseWith(state) {
  return new Promise((settle) => {
    const hear = ({ data, origin }) => origins.includes(origin) && data?.state === state && settle(data);
    channel.addEventListener("message", hear);
    addEventListener("message", hear);
  });
}

async function redeem(grant) {
  const body = new URLSearchParams({ ...grant, client_id: provider.client_id });
  const request = { method: "POST", body, credentials: "omit", signal: AbortSignal.timeout(PROVIDER_MS_MAX) };
  const tokens = await fetch(provider.token_endpoint, request)
    .then((reply) => reply.json())
    .catch(() => ({ error: `no usable response; the provider must be running and allow the origin ${location.origin}` }));
  if (!tokens.id_token) throw refusal(tokens);
  return tokens;
}

const refusal = (response) => new Error(response.error_description ?? response.error ?? "the provider has sent no ID token");
