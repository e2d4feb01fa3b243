// Provokes real errors of Node.js libraries. comparison.py describes the two modes of this program.
import { readFileSync } from "node:fs";
import { text } from "node:stream/consumers";
import { inspect } from "node:util";
import { createOpenAI } from "@ai-sdk/openai";
import Anthropic from "@anthropic-ai/sdk";
import { GetObjectCommand, NoSuchKey, S3Client } from "@aws-sdk/client-s3";
import grpc from "@grpc/grpc-js";
import { APICallError, generateText, RetryError } from "ai";
import Ajv from "ajv";
import axios from "axios";
import got from "got";
import Redis from "ioredis";
import Joi from "joi";
import jwt from "jsonwebtoken";
import ky from "ky";
import nodeFetch from "node-fetch";
import OpenAI from "openai";
import pg from "pg";
import Stripe from "stripe";
import superagent from "superagent";
import * as valibot from "valibot";
import YAML from "yaml";
import * as yup from "yup";
import { z } from "zod";

const { SECRET, URL: SERVER, CLOSED, DATABASE, STEP_ERRORS } = process.env;
const { rebuild, recordOf } = await import(STEP_ERRORS);
const headers = { authorization: `Bearer ${SECRET}` };
const login = { user: "ann", pin: SECRET };
const body = JSON.stringify(login);
const portOf = (url) => Number(new URL(url).port);

const withAxios = (url) => axios.post(url, login, { headers, proxy: false });
const withKy = (url) => ky.post(url, { json: login, headers, retry: 0 });
const withGot = (url) => got.post(url, { json: login, headers, retry: { limit: 0 } });
const withSuperagent = (url) => superagent.post(url).set(headers).send(login);
const withModel = (Kind, baseURL) => new Kind({ baseURL, apiKey: SECRET, maxRetries: 0 }).post("/", { body: login });

function withAi(baseURL, maxRetries) {
  return generateText({ model: createOpenAI({ baseURL, apiKey: SECRET }).chat("m"), prompt: SECRET, maxRetries });
}

function withStripe(status) {
  const fetchFn = (_, options) => fetch(`${SERVER}/${status}`, options);
  const options = { httpClient: Stripe.createFetchHttpClient(fetchFn), maxNetworkRetries: 0, telemetry: false };
  return new Stripe(SECRET, options).paymentIntents.create({ amount: 1990, currency: "usd", description: SECRET });
}

function withS3(endpoint) {
  const credentials = { accessKeyId: "shop", secretAccessKey: SECRET };
  const client = new S3Client({ endpoint, credentials, region: "us-east-1", forcePathStyle: true, maxAttempts: 1 });
  return client.send(new GetObjectCommand({ Bucket: "orders", Key: "4711" }));
}

async function withPostgresql(statement, options = { connectionString: DATABASE }) {
  const client = new pg.Client(options);
  await client.connect();
  await client.query(statement).finally(() => client.end());
}

function withGrpc() {
  const client = new grpc.Client(`127.0.0.1:${portOf(CLOSED)}`, grpc.credentials.createInsecure());
  const same = (bytes) => bytes;
  return new Promise((_, reject) => client.makeUnaryRequest("/Shop/Add", same, same, Buffer.from(SECRET), reject));
}

function withRedis() {
  const client = new Redis(portOf(CLOSED), "127.0.0.1", { password: SECRET, maxRetriesPerRequest: 0 });
  client.on("error", () => {});
  return client.ping().finally(() => client.disconnect());
}

const TWICE = "CREATE TEMP TABLE t (email text CONSTRAINT one_email UNIQUE); INSERT INTO t VALUES ('a'), ('a')";
const OF_AI = ["APICallError.isInstance(error)", "RetryError.isInstance(error)"];
const OF_ZOD = ["error instanceof z.ZodError", "z.flattenError(error)"];
const order = { count: "many" };
// Each case has a function that throws, and the expressions to compare beside the properties.
const CASES = {
  "axios: status": [() => withAxios(`${SERVER}/429`), ["axios.isAxiosError(error)"]],
  "axios: refused": [() => withAxios(CLOSED)],
  "axios: cancelled": [() => axios.post(CLOSED, login, { signal: AbortSignal.abort() }), ["axios.isCancel(error)"]],
  "ky: status": [() => withKy(`${SERVER}/429`)],
  "ky: refused": [() => withKy(CLOSED)],
  "got: status": [() => withGot(`${SERVER}/429`)],
  "got: refused": [() => withGot(CLOSED)],
  "superagent: status": [() => withSuperagent(`${SERVER}/429`)],
  "superagent: refused": [() => withSuperagent(CLOSED)],
  "node-fetch: refused": [() => nodeFetch(CLOSED, { method: "POST", headers, body })],
  "node-fetch: no JSON": [async () => (await nodeFetch(`${SERVER}/xml`)).json()],
  "openai: status": [() => withModel(OpenAI, `${SERVER}/429`), ["error.headers.get('retry-after')"]],
  "openai: refused": [() => withModel(OpenAI, CLOSED)],
  "anthropic: status": [() => withModel(Anthropic, `${SERVER}/429`)],
  "anthropic: refused": [() => withModel(Anthropic, CLOSED)],
  "ai: status": [() => withAi(`${SERVER}/429`, 0), OF_AI],
  "ai: retried": [() => withAi(`${SERVER}/429`, 1), [...OF_AI, "APICallError.isInstance(error.lastError)"]],
  "ai: refused": [() => withAi(CLOSED, 0), OF_AI],
  "stripe: declined": [() => withStripe(402)],
  "stripe: rate limit": [() => withStripe(429)],
  "aws: no key": [() => withS3(`${SERVER}/xml`), ["error instanceof NoSuchKey"]],
  "aws: refused": [() => withS3(CLOSED)],
  "pg: unique": [() => withPostgresql(TWICE)],
  "pg: syntax": [() => withPostgresql("selec")],
  "pg: refused": [() => withPostgresql("", { host: "127.0.0.1", port: portOf(CLOSED), password: SECRET })],
  "grpc: unavailable": [withGrpc, ["error.metadata.get('retry-after')"]],
  "ioredis: refused": [withRedis],
  "zod: type": [() => z.object({ count: z.number() }).parse(order), OF_ZOD],
  "zod: bound": [() => z.bigint().min(5n).parse(1n), OF_ZOD],
  "ajv: type": [() => new Ajv().compile({ $async: true, type: "number" })("many")],
  "joi: type": [() => Joi.attempt(order, Joi.object({ count: Joi.number() })), ["error.isJoi"]],
  "yup: all": [() => yup.object({ count: yup.number() }).validate(order, { abortEarly: false })],
  "valibot: type": [() => valibot.parse(valibot.object({ count: valibot.number() }), order)],
  "yaml: syntax": [() => YAML.parse("a: [1")],
  "jsonwebtoken: expired": [() => jwt.verify(jwt.sign({ exp: 1 }, SECRET), SECRET)],
  "jsonwebtoken: signature": [() => jwt.verify(jwt.sign({}, SECRET), "other")],
  "node: fetch": [() => fetch(CLOSED, { method: "POST", headers, body })],
  "node: aborted": [() => fetch(CLOSED, { signal: AbortSignal.abort() })],
  "node: no file": [() => readFileSync("/no/such/file")],
  "node: URL": [() => new URL("nowhere")],
  "node: response": [async () => Promise.reject(new Error("refused", { cause: await fetch(`${SERVER}/429`) }))],
};
const SCOPE = { APICallError, RetryError, NoSuchKey, axios, inspect, z };
const evaluate = (path, error) =>
  new Function("error", ...Object.keys(SCOPE), `return ${path}`)(error, ...Object.values(SCOPE));
let isMissed = false;

function missing(name) {
  isMissed = true; // A worker parks the job, even if this error is caught.
  throw new RangeError(name);
}

/** The public names of an object and its classes, except for methods and the stack. */
function namesOf(value) {
  const names = new Set();
  for (let link = value; link && link !== Object.prototype; link = Object.getPrototypeOf(link)) {
    for (const [name, { value: member }] of Object.entries(Object.getOwnPropertyDescriptors(link))) {
      if (typeof member !== "function" && !name.startsWith("_") && name !== "stack") names.add(name);
    }
  }
  return [...names];
}

/** The expressions for the leaves below `path`, through up to so many instances of classes. */
function* probesOf(path, error, instances = 2) {
  let value;
  try {
    value = evaluate(path, error);
  } catch {
    return;
  }
  if (typeof value !== "function") yield path;
  if (typeof value !== "object" || value === null || path.split("[").length > 5 || ArrayBuffer.isView(value)) return;
  const left = [Object, Array, undefined].includes(value.constructor) ? instances : instances - 1;
  if (left < 0 || value instanceof Set) return;
  for (const name of namesOf(value)) yield* probesOf(`(${path})[${JSON.stringify(name)}]`, error, left);
}

function outcomeOf(path, error) {
  isMissed = false;
  let outcome;
  try {
    const value = evaluate(path, error);
    const isLeaf = typeof value !== "object" || value === null || value instanceof Date || value instanceof Set;
    outcome = isLeaf ? inspect(value) : "object";
  } catch (failure) {
    outcome = `throws ${failure.name}`;
  }
  return isMissed ? null : outcome;
}

async function store() {
  for (const [name, [provoke, calls = []]] of Object.entries(CASES)) {
    try {
      await provoke();
    } catch (error) {
      const record = JSON.stringify(recordOf(error));
      const paths = ["error", ...calls].flatMap((root) => [...probesOf(root, error)]);
      const live = Object.fromEntries(paths.map((path) => [path, outcomeOf(path, error)]));
      console.log(JSON.stringify({ name, record, live }));
    }
  }
}

async function replay() {
  for (const line of (await text(process.stdin)).trim().split("\n")) {
    const { record, live } = JSON.parse(line);
    const { error } = rebuild(JSON.parse(record), [axios.AxiosError, NoSuchKey, z.ZodError], missing);
    const rebuilt = Object.fromEntries(Object.keys(live).map((path) => [path, outcomeOf(path, error)]));
    const printed = ["String(error)", "JSON.stringify(error)", "inspect(error, { depth: 9 })"];
    const isPrintable = printed.every((path) => outcomeOf(path, error) !== null);
    console.log(JSON.stringify({ rebuilt, is_printable: isPrintable }));
  }
}

await { store, replay }[process.argv[2]]();
process.stdout.write("", () => process.exit());
