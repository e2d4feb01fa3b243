/**
 * `Codec`, which a program implements, and `Codecs`, which passes values and texts through the codecs of a client.
 * cqueue/client/codecs.py has the same rules, and docs/production/encryption.md describes the format.
 */
import type { Json } from "../../api.js";
import { mainLineOf, messageOf } from "../../error-text.js";
import { CodecError, MissingKey, Parked, Refused, Unavailable } from "../../errors.js";
import { decode, encode, encodeWellFormed, type Job } from "../../jobs.js";

/** The job that a value belongs to, as far as nodes can read it. */
export interface Owner {
  type: string;
  queue: string;
  tags: Record<string, string>;
  fairness_key?: string | undefined;
  /** By the name of each codec, the key of the job's payload. A child or next job has the keys of its creator here. */
  keys: Record<string, string>;
  /** Whether the value is the payload of a new job or of a schedule. */
  isNew: boolean;
  /** Where the value stands, such as `17/result`; missing for payloads and answers, which nodes compare. */
  place?: string | undefined;
}

type Encoded = { key: string; data: Uint8Array } | undefined;

/** Transforms the values of jobs. A method may throw `MissingKey`; any other error counts as a temporary failure. */
export interface Codec {
  /** Stored with each value, to find its codec again: lower-case letters, digits and hyphens. */
  readonly name: string;
  /** A readable key and the data to store for this JSON; undefined leaves it as it is. Equal calls give equal results. */
  encode(data: Uint8Array, owner: Owner): Encoded | Promise<Encoded>;
  /** The JSON for which `encode` has returned this key and this data. */
  decode(key: string, data: Uint8Array): Uint8Array | Promise<Uint8Array>;
}

/** @internal */
export const PREFIX = "$cqueue:";
/** @internal */
export const CODEC_FAILED = "codec_failed";
/** @internal An error or a reason for parking that starts like this is not encoded, so that it can name a missing key. */
export const READABLE_REASON = "a codec or key is not available: ";
/** The codec name for a plain value that looks like an envelope. */
const ESCAPE = "plain";
/** The lengths to which a node may cut an error, keeping its end. */
const ERROR_CHARS = [256, 4_096, 65_536];
/** A client remembers the keys of at least so many jobs that it has leased. For other jobs, it asks a node. */
const OWNERS_MAX = 30_000;
const VALUE_FIELDS = ["payload", "result", "value"];
const TEXT_FIELDS = ["error", "text", "reason", "parked", "frames"];
/** Fields that are never encoded, and in which a user chooses the names. */
const READABLE_FIELDS = ["tags", "attributes", "progress"];

/** @internal */
export class Codecs {
  readonly chain: readonly Codec[];
  #owners = new Map<number, Owner>();
  #olderOwners = new Map<number, Owner>();

  constructor(given: Codec | readonly Codec[] = []) {
    this.chain = [given].flat();
  }

  /** Encode the JSON of a value, and return the value to send. Throws `MissingKey`, or `Unavailable`. */
  async encode(value: unknown, owner: Owner, json = encodeWellFormed(value)): Promise<unknown> {
    if (isEnvelope(value)) json = encode((value = wrap(`${PREFIX}${ESCAPE}::`, Buffer.from(json))));
    let heads = ""; // An envelope repeats the heads of those in its data, so that a search finds every key.
    for (const codec of this.chain) {
      try {
        const encoded = await codec.encode(Buffer.from(json), owner);
        if (!encoded) continue;
        heads = `${PREFIX}${codec.name}:${encoded.key}:${heads}`;
        json = encode((value = wrap(heads, encoded.data)));
      } catch (cause) {
        throw cause instanceof MissingKey ? cause : unavailable(failureOf(codec.name, cause), cause);
      }
    }
    return value;
  }

  /** Encode as much of a text as fits into `charsMax` characters. */
  async encodeLine(text: string, owner: Owner, charsMax: number): Promise<string> {
    for (;;) {
      const encoded = (await this.encode(text, owner)) as string;
      if (encoded.length <= charsMax || text.length <= 1) return encoded;
      text = `${text.slice(0, Math.max(Math.floor((text.length * charsMax) / encoded.length) - 2, 0))}…`;
    }
  }

  /** Encode an error text, followed by shorter forms of it that stay whole when a node cuts the start off. */
  async encodeError(text: string, owner: Owner): Promise<string> {
    const encoded = await this.encode(text, owner);
    if (!isEnvelope(encoded)) return text;
    let end = `error: ${encoded.split(":", 2)[1]}`;
    for (const charsMax of ERROR_CHARS) {
      const room = charsMax - end.length - "…\n\n".length;
      if (encoded.length <= room) return `${encoded}\n${end}`;
      end = `${await this.encodeLine(charsMax === ERROR_CHARS[0] ? mainLineOf(text) : text, owner, room)}\n${end}`;
    }
    return end;
  }

  /** The JSON in an envelope. The key of each codec is added to `keys`. Throws `CodecError`. */
  async open(envelope: string, what: string, keys: Owner["keys"] = {}): Promise<string> {
    let name = "";
    try {
      for (;;) {
        let key: string;
        [name, key] = nameAndKey(envelope);
        keys[name] = key;
        const data = Buffer.from(envelope.slice(envelope.lastIndexOf(":") + 1), "base64");
        const codec = this.chain.find((each) => each.name === name);
        if (!codec && name !== ESCAPE) throw new MissingKey(`the value needs the codec '${name}', which this program does not have`);
        const json = bufferOf(codec ? await codec.decode(key, data) : data).toString();
        if (!codec || !json.startsWith(`"${PREFIX}`)) return json;
        envelope = JSON.parse(json) as string;
      }
    } catch (cause) {
      throw new CodecError(`${what} cannot be decoded: ${failureOf(name, cause)}`, "undecodable", { cause });
    }
  }

  /** Decode a value that may be encoded. Throws `CodecError`. */
  async decode(value: Json, what: string): Promise<Json> {
    return isEnvelope(value) ? decode(await this.open(value, what)) : value;
  }

  /** Decode an error text, a log line or a reason. If that fails, words such as "encrypted" stand for the text. */
  async decodeText(text: string): Promise<string> {
    const lines = text.startsWith(PREFIX) || text.startsWith("…") ? text.split("\n") : [];
    const envelope = lines.length === 1 || lines.at(-1)?.startsWith("error: ") ? lines.find(isEnvelope) : undefined;
    if (envelope === undefined) return text;
    const [name, key] = nameAndKey(envelope);
    return this.decode(envelope, "a text").then(String, () => `(${name}, key ${key})`);
  }

  /** Decode the values and texts of a job, in place. A value that cannot be decoded throws when it is read. */
  async decodeJob(job: Job): Promise<Job> {
    const keys: Owner["keys"] = {};
    const opened = new Map<string, string>();
    const open = async (holder: object, name: string, what: string, found?: Owner["keys"]) => {
      const envelope: unknown = Reflect.get(holder, name);
      if (!isEnvelope(envelope)) return;
      try {
        opened.set(envelope, await this.open(envelope, `${what} of job ${job.id}`, found));
        Reflect.set(holder, name, JSON.parse(opened.get(envelope)!));
      } catch (error) {
        if (!undecoded.has(job)) undecoded.set(job, error);
        const get = () => {
          throw error;
        };
        Object.defineProperty(holder, name, { get, enumerable: false });
      }
    };
    // A clean-up has the keys of the job that has failed, and a list without payloads shows no keys.
    const hasKeys = !job.cleanup_of && job.payload !== null;
    await open(job, "payload", "the payload", keys);
    if (this.chain.length > 0 && job.lease_token && hasKeys && !undecoded.has(job)) this.remember(job, keys);
    if (job.result) await open(job, "result", "the result");
    for (const step of job.steps ?? []) await open(step, "value", "a step");
    for (const step of job.step_errors ?? []) await open(step, "error", "a step");
    for (const each of job.errors ?? []) if (each.error) each.error = await this.decodeText(each.error);
    if (job.parked) job.parked.reason = await this.decodeText(job.parked.reason);
    if (opened.size > 0) job.replaceStrings(opened);
    return job;
  }

  /** Decode the values and texts in the response of any route, in place, so that a program can send them back. */
  async decodeResponse(response: unknown): Promise<void> {
    for (const { holder, name, stored, isText } of encodedIn(response)) {
      try {
        Reflect.set(holder, name, isText ? await this.decodeText(stored) : JSON.parse(await this.open(stored, "a value")));
      } catch (error) {
        const get = () => {
          throw error;
        };
        Object.defineProperty(holder, name, { get }); // It stays enumerable, so that no copy silently lacks the value.
      }
    }
  }

  /** Throw `Refused` if a request has a value that these codecs have encoded, because a handler would get the envelope. */
  async refuseEncoded(body: unknown): Promise<void> {
    for (const { name, stored, isText } of encodedIn(body)) {
      if (isText || stored.startsWith(`${PREFIX}${ESCAPE}:`) || !(await this.open(stored, name).catch(() => ""))) continue;
      throw new Refused(`${name}: the value is already encoded; read and write it with the same client`, "invalid_field");
    }
  }

  /** Decode a leased job for its handler. Throws `Parked` if a key is missing, also one for the job's reports. */
  async decodeForHandler(job: Job): Promise<void> {
    requireDecoded(await this.decodeJob(job));
    if (job.parent_id) job.payload = job.exact.payload;
    // Only a clean-up, and a job whose payload is a plain null, have no owner yet.
    const owner = this.knownOwner(job.id) ?? (job.cleanup_of || this.chain.length === 0 ? undefined : this.remember(job, {}));
    if (!owner || Object.keys(owner.keys).length > 0) return;
    await this.encode(null, owner).catch((error: unknown) => {
      if (error instanceof MissingKey) throw parkedFor(error); // a report waits for a codec that is only down
    });
  }

  /** Whether a leased job has to pass `decodeForHandler`. */
  concerns(job: Job): boolean {
    return this.chain.length > 0 || isEnvelope(job.payload) || Boolean(job.steps ?? job.step_errors ?? job.errors);
  }

  /** The keys of a job that is not decoded yet. Throws like `encode`. */
  async keysOf({ id, payload }: { id: number; payload: Json }): Promise<Owner["keys"]> {
    const keys = {};
    if (!isEnvelope(payload)) return keys;
    await this.open(payload, `the payload of job ${id}`, keys).catch(({ message, cause }: Error) => {
      throw cause instanceof MissingKey ? new MissingKey(message) : unavailable(message, cause);
    });
    return keys;
  }

  /** The keys that a job passes on: those of its payload or, if that is plain, those of its other values. */
  async keysFor(owner: Owner): Promise<Owner["keys"]> {
    if (Object.keys(owner.keys).length > 0) return owner.keys;
    return this.keysOf({ id: 0, payload: (await this.encode(null, owner)) as Json });
  }

  /** Note the keys of a job for later reports on it, and return the job as the owner of values. */
  remember(job: { id: number } & Readable, keys: Owner["keys"]): Owner {
    if (this.#owners.size >= OWNERS_MAX) [this.#owners, this.#olderOwners] = [new Map(), this.#owners];
    const owner = ownerOf(job, keys, false);
    this.#owners.set(job.id, owner);
    return owner;
  }

  knownOwner(id: number): Owner | undefined {
    return this.#owners.get(id) ?? this.#olderOwners.get(id);
  }
}

type Readable = { [Name in "type" | "queue" | "tags" | "fairness_key"]?: Owner[Name] | undefined };

/** The error of the first value of each job that could not be decoded. */
const undecoded = new WeakMap<Job, unknown>();

/** @internal */
export function ownerOf(job: Readable, keys: Owner["keys"], isNew: boolean): Owner {
  const { type, queue, tags, fairness_key } = job;
  return { type: type ?? "NOT_TIME_CRITICAL", queue: queue ?? "default", tags: { ...tags }, fairness_key, keys, isNew };
}

/** @internal Throw `Parked` if a value of the job is encoded and could not be decoded. */
export function requireDecoded(job: Job | undefined): void {
  if (job && undecoded.has(job)) throw parkedFor(undecoded.get(job));
}

/** @internal The error that parks a job because a codec or a key is not available. */
export function parkedFor(why: unknown): Parked {
  return new Parked(READABLE_REASON + messageOf(why));
}

/** Find the values and texts that may be encoded in a body. `within` is the name of the field that has `holder`. */
function* encodedIn(holder: unknown, within = ""): Generator<{ holder: object; name: string; stored: string; isText: boolean }> {
  if (typeof holder !== "object" || holder === null) return;
  for (const [name, stored] of Object.entries(holder)) {
    if (VALUE_FIELDS.includes(name) || within === "chunks" || (within === "step_errors" && name === "error")) {
      if (isEnvelope(stored)) yield { holder, name, stored, isText: false };
    } else if (TEXT_FIELDS.includes(name) && typeof stored === "string") yield { holder, name, stored, isText: true };
    else if (!READABLE_FIELDS.includes(name)) yield* encodedIn(stored, Array.isArray(holder) ? within : name);
  }
}

export function isEnvelope(value: unknown): value is string {
  return typeof value === "string" && value.startsWith(PREFIX);
}

function bufferOf({ buffer, byteOffset, byteLength }: Uint8Array): Buffer {
  return Buffer.from(buffer, byteOffset, byteLength);
}

function wrap(heads: string, data: Uint8Array): string {
  return heads + bufferOf(data).toString("base64");
}

function nameAndKey(envelope: string): [string, string] {
  const [name, ...key] = envelope.slice(PREFIX.length, envelope.lastIndexOf(":")).split(`:${PREFIX}`)[0]!.split(":");
  return [name!, key.join(":")];
}

function failureOf(name: string, error: unknown): string {
  return error instanceof MissingKey ? error.message : `the codec '${name}' has failed: ${messageOf(error)}`;
}

function unavailable(message: string, cause: unknown): Unavailable {
  return new Unavailable(message, CODEC_FAILED, { cause, retryAfterSeconds: 1 });
}
