/** Sends single requests over connections that are kept open. */
import { readFileSync } from "node:fs";
import http from "node:http";
import https from "node:https";
import { unzipSync } from "node:zlib";
import { clearTimeout, setImmediate, setTimeout } from "./clock.js";
import { OutcomeUnknown, Unavailable } from "./errors.js";

/** Paths of PEM files. */
export interface Tls {
  /** CA certificates to trust; default: those of Node.js. */
  caFile?: string | undefined;
  /** The client's certificate. */
  certFile?: string | undefined;
  /** Its private key; default: it is in `certFile`. */
  keyFile?: string | undefined;
}

/** One request to one node. */
export interface Send {
  url: string;
  method: string;
  headers: Record<string, string>;
  /** Bytes: Node.js would encode the headers like a body that is a string. */
  body: Buffer | undefined;
  /** How long the node may be silent. */
  silenceMs: number;
  /** How long the request may wait for a connection while all are in use. */
  queueMs: number;
  signal: AbortSignal | undefined;
}

/** What a node answered. */
export interface Reply {
  status: number;
  headers: http.IncomingHttpHeaders;
  text: string;
}

const CONNECT_MS_MAX = 3_000;
/** Requests at a time to each node. Those that wait for jobs or results do not count. */
const SOCKETS_MAX = 64;

const ignore = () => {};

/** Connections to all nodes. */
export class Connections {
  readonly #modules;
  readonly #agents: Record<string, http.Agent>;

  constructor({ caFile, certFile, keyFile = certFile }: Tls) {
    const [ca, cert, key] = [caFile, certFile, keyFile].map((file) => (file ? readFileSync(file) : undefined));
    this.#modules = { "http:": http, "https:": https };
    this.#agents = {
      "http:": new http.Agent({ keepAlive: true, maxSockets: SOCKETS_MAX }),
      "https:": new https.Agent({ keepAlive: true, maxSockets: SOCKETS_MAX, ca, cert, key }),
      "http:waits": new http.Agent({ keepAlive: true }),
      "https:waits": new https.Agent({ keepAlive: true, ca, cert, key }),
    };
  }

  /** Send a request. waits: whether the node may hold it back. Throws `Unavailable` or `OutcomeUnknown`. */
  send({ url, method, headers, body, silenceMs, queueMs, signal }: Send, waits: boolean): Promise<Reply> {
    const protocol = url.slice(0, url.indexOf(":") + 1) as "http:" | "https:";
    const agent = this.#agents[waits ? `${protocol}waits` : protocol];
    return new Promise((resolve, reject) => {
      let isSent = false;
      let isOver = false;
      const request = this.#modules[protocol].request(url, { method, headers, agent });
      // A request that still waits for a connection would emit its error only when it gets one.
      const cut = (why: string) => {
        lose(new Error(why));
        request.destroy();
      };
      const onAbort = () => cut("the call was stopped");
      signal?.addEventListener("abort", onAbort);
      let timer = setTimeout(() => cut(`all ${SOCKETS_MAX} connections are in use`), queueMs);
      const end = () => {
        isOver = true;
        clearTimeout(timer);
        signal?.removeEventListener("abort", onAbort);
      };
      const lose = (error: Error) => {
        end();
        const node = new URL(url).origin;
        const why = error.message || String(error);
        if (isSent) reject(new OutcomeUnknown(`${node} did not answer to the end: ${why}`, "no_answer"));
        else reject(new Unavailable(`${node} cannot be reached: ${why}`, "unreachable", { retryAfterSeconds: 1 }));
      };
      request.on("socket", (socket) => {
        clearTimeout(timer);
        isSent = !socket.connecting;
        if (isSent || isOver) return;
        // After an early answer, Node.js has no listener for a write that fails, which would end the process.
        socket.on("error", ignore);
        // If the program has blocked its event loop, the connection may be there, and is noticed before this.
        timer = setTimeout(() => setImmediate(() => isSent || cut("timed out while connecting")), CONNECT_MS_MAX);
        socket.once(protocol === "https:" ? "secureConnect" : "connect", () => {
          clearTimeout(timer);
          isSent = true;
        });
      });
      // The same holds for the answer.
      request.setTimeout(silenceMs, () => setImmediate(() => isOver || cut(`no answer within ${silenceMs / 1000} s`)));
      request.on("error", lose);
      request.on("response", (response) => {
        const parts: Buffer[] = [];
        response.on("data", (part: Buffer) => parts.push(part));
        response.on("error", lose);
        response.on("end", () => {
          const text = textOf(Buffer.concat(parts), response.headers);
          if (text === undefined) return lose(new Error("the compressed answer is damaged"));
          const reply = { status: response.statusCode!, headers: response.headers, text };
          if (isCutOff(reply)) return lose(new Error("the connection ended within the answer"));
          end();
          resolve(reply);
          if (!request.writableFinished) request.destroy(); // a proxy that has refused a request may never read it
        });
      });
      request.end(body);
    });
  }

  /** Close all connections. */
  close(): void {
    for (const agent of Object.values(this.#agents)) agent.destroy();
  }
}

/** The text of a body, which a proxy may have compressed without being asked; undefined: it cannot be unpacked. */
function textOf(body: Buffer, headers: http.IncomingHttpHeaders): string | undefined {
  const encoding = headers["content-encoding"];
  if (body.length === 0 || (encoding !== "gzip" && encoding !== "deflate")) return body.toString();
  try {
    return unzipSync(body).toString();
  } catch {
    return undefined;
  }
}

/** An answer without a length ends with its connection, so only its JSON shows whether all of it has arrived. */
function isCutOff({ status, headers, text }: Reply): boolean {
  const hasLength = status === 204 || "content-length" in headers || "transfer-encoding" in headers;
  if (hasLength || !headers["content-type"]?.includes("json")) return false;
  try {
    JSON.parse(text);
    return false;
  } catch {
    return true;
  }
}
