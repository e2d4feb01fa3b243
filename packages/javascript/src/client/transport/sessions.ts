/**
 * The sessions of this process, from which its clients take their idempotency keys.
 *
 * A session has one request at a time, and numbers its requests. With each request it tells the node that no earlier
 * answer is awaited, so that the node keeps one key for each session instead of one for each request. All clients share
 * the idle sessions, because many programs create a client for each request.
 */
import { randomBytes } from "node:crypto";

/** A process may have been restored from a snapshot after this time, and its copies must not send the same keys. */
const IDLE_MS_MAX = 5_000;
const IDLE_SESSIONS_MAX = 1_000;

const idle: Session[] = [];

/** A random name, and the number of the last request under it. */
export class Session {
  readonly #name = randomBytes(16).toString("hex");
  #number = 0;
  #idleSinceMs = 0;

  /** The session that was used last if it is idle, or a new one. */
  static take(): Session {
    const session = idle.pop();
    return session && Math.abs(Date.now() - session.#idleSinceMs) <= IDLE_MS_MAX ? session : new Session();
  }

  /** The headers of the next request, for all of its attempts. */
  nextHeaders(): Record<string, string> {
    this.#number++;
    return { "Idempotency-Key": `"${this.#name}.${this.#number}"`, "Idempotency-Awaited": String(this.#number) };
  }

  /** Let another request use the session. Call this only if no attempt with the last key will follow. */
  giveBack(): void {
    this.#idleSinceMs = Date.now();
    if (idle.push(this) > IDLE_SESSIONS_MAX) idle.shift();
  }
}
