/**
 * The caller: a token and what it allows.
 *
 * The token is kept until the last tab is closed: a new tab gets it from one that is open, and signing out applies to all.
 */

import { invalid, look, useToken } from "./api.js";
import { openDialog, UNCHECKED } from "./dialog.js";
import { fill, h } from "./dom.js";
import { provider, renew, signIn } from "./oidc.js";

const KEY = "cqueue.token";
/** How long a new tab waits for the token of another one. */
const TABS_MS = 300;
/** No token has such a character, and browsers refuse to send most of them. */
const FOREIGN = /[^ -~]/u;

let who = { name: "", roles: [], queues: null, routes: [], grants: [] };
let asking = null;
const refused = new Set();

/** "change": the page has learnt who the caller is. */
export const session = new EventTarget();

/** The caller, as GET /whoami describes it. */
export const caller = () => who;

/** Stands for the queue of an action that needs access to all queues. */
export const ALL_QUEUES = Symbol("all queues");

/** Whether the caller may call a route, written as in the documentation: for this queue, or else for some queue. */
export function may(route, queue = null) {
  if (!who.routes.includes(route)) return false;
  // Nodes before version 3.0 list no routes for a grant.
  return queue === null || who.grants.some((grant) => (grant.routes ?? who.routes).includes(route) && reaches(grant.queues, queue));
}

function reaches(patterns, queue) {
  if (patterns === null || queue === ALL_QUEUES) return patterns === null;
  const literal = (part) => part.replace(/[^\w\u0080-\uffff]/g, "\\$&");
  return patterns.some((pattern) => new RegExp(`^${pattern.split("*").map(literal).join(".*")}$`, "s").test(queue));
}

/** The queue that a form offers for a route: `default`, or else one that the token names, or "" if it has only patterns. */
export function firstQueue(route) {
  const names = who.grants.flatMap((grant) => grant.queues ?? []).filter((pattern) => !pattern.includes("*"));
  return ["default", ...names].find((name) => may(route, name)) ?? "";
}

/** Whether there is a token. */
export const hasToken = () => kept() !== null;

/** The caller's token; null: there is none. */
export const ownToken = () => kept();

/** Find out who the caller is; asks the user for a token if the node requires one. */
export async function begin() {
  if (FOREIGN.test(kept() ?? "")) keep(null);
  useToken(kept(), askForToken);
  await identify();
}

async function identify() {
  who = await look("/whoami");
  session.dispatchEvent(new Event("change"));
}

/** Delete the token in all tabs, and start again. */
export function signOut() {
  tabs.postMessage({ isSignedOut: true });
  forget();
}

export const signOutButton = () => h("button", { type: "button", class: "button", onclick: signOut }, "Sign out");

function forget() {
  keep(null);
  location.reload();
}

/** Only pages of this origin get these messages. */
const tabs = new BroadcastChannel(KEY);
tabs.onmessage = ({ data }) => {
  if (data.isSignedOut && hasToken()) forget();
  else if (data.isAsking && hasToken()) tabs.postMessage({ token: kept() });
};

/** The token of another tab, unless a node has refused it; null: there is none. */
function tokenOfOthers() {
  return new Promise((settle) => {
    tabs.addEventListener("message", ({ data }) => data.token && !refused.has(data.token) && settle(data.token));
    setTimeout(settle, TABS_MS, null);
    tabs.postMessage({ isAsking: true });
  });
}

/** Renew, find or ask for a token, once for all calls that wait for it. Meanwhile the view stays as it is. */
function askForToken(why) {
  asking ??= (async () => {
    refused.add(kept());
    const token = (await renew()) ?? (await tokenOfOthers()) ?? (await askUser(why));
    keep(token);
    asking = null;
    // The new token may have other rights. The calls that wait here have to get the token first.
    if (who.name) setTimeout(() => identify().catch(() => {}));
    return token;
  })();
  return asking;
}

function askUser(why) {
  const hasEnded = who.name !== "";
  const field = h("input", { type: "password", id: "token", name: "token", required: true, autocomplete: "off", spellcheck: "false" });
  const label = h("label", { class: "field", for: "token" }, h("span", {}, "Token"), field);
  const wrong = h("p", { class: "wrong", role: "alert" });
  return new Promise((settle) => {
    async function useProvider() {
      fill(wrong);
      try {
        field.value = await signIn();
        field.form.requestSubmit();
      } catch (error) {
        fill(wrong, `The sign-in failed: ${error.message}.`);
      }
    }
    // It shows nothing of the cluster.
    const dialog = openDialog(UNCHECKED, () => ({
      title: provider && hasEnded ? "Sign in again" : "Sign in",
      text: textFor(why),
      fields: [provider ? [h("button", { type: "button", class: "button primary", onclick: useProvider }, "Continue with single sign-on"), wrong, h("p", { class: "hint" }, "Or use an API token:"), label] : label, hasToken() && signOutButton()],
      submit: "Sign in",
      kind: provider ? "" : "primary",
      mustAnswer: true,
      onSubmit: async () => settle(checked(field.value.trim())),
    }));
    dialog.classList.add("sign-in");
  });
}

function checked(token) {
  const found = FOREIGN.exec(token);
  if (!found) return token;
  const code = found[0].codePointAt(0).toString(16).toUpperCase().padStart(4, "0");
  throw invalid("token", `character ${found.index + 1} (U+${code}) is no part of a token. It may be a curly quote, or invisible: copy the token again`);
}

function textFor(why) {
  if (why.code === "unauthenticated") return provider ? "Sign in with the account of your organisation." : "This node requires a token.";
  if (!provider) return "This token is not valid. Try another one.";
  const reason = why.code === "invalid_token" ? why.message.replace("the token is invalid", "") : "";
  return `Your token is not valid${reason}. After you sign in, you continue where you are.`;
}

let keptHere = null;

function kept() {
  try {
    return sessionStorage.getItem(KEY);
  } catch {
    return keptHere;
  }
}

function keep(token) {
  keptHere = token;
  try {
    if (token === null) sessionStorage.removeItem(KEY);
    else sessionStorage.setItem(KEY, token);
  } catch {
    // Without storage the page asks again after a reload.
  }
}
