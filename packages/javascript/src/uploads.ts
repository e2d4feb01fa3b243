/** Observes how a large request leaves this machine. Node.js only says when the kernel has taken the data. */
import { readFileSync } from "node:fs";
import type { ClientRequest } from "node:http";
import type { Socket } from "node:net";

/** A request with a body of this size is an upload. It gets no copies, which would load slow links and disks further. */
export const UPLOAD_BYTES_MIN = 32 * 1024;
/** How often a client looks whether an upload makes progress. */
export const LOOK_MS = 100;
const PIECE_BYTES = 64 * 1024;

/** How often an unfinished upload of this process was seen to have made progress. */
export const uploads = { steps: 0 };

export function isUpload(body: Buffer | undefined): body is Buffer {
  return body !== undefined && body.length >= UPLOAD_BYTES_MIN;
}

/** Sends the body of a request piece by piece. */
export class Upload {
  readonly #request: ClientRequest;
  /** The bytes that the kernel has not taken yet. */
  #rest: Buffer;
  #seenBytes: number | undefined;

  constructor(request: ClientRequest, body: Buffer) {
    this.#request = request;
    this.#rest = body;
    request.setHeader("Content-Length", body.length);
    this.#write();
  }

  #write(): void {
    const written = (error?: Error | null) => {
      this.#rest = this.#rest.subarray(PIECE_BYTES);
      if (!error && this.#rest.length > 0) this.#write();
    };
    if (this.#rest.length > PIECE_BYTES) this.#request.write(this.#rest.subarray(0, PIECE_BYTES), written);
    else this.#request.end(this.#rest, written);
  }

  /** Whether the upload has made progress since the last call. */
  hasMoved(): boolean {
    const { socket } = this.#request;
    if (!socket || socket.connecting || this.#seenBytes === 0) return false;
    const unsentBytes = this.#rest.length + unacknowledgedBytes(socket);
    if (unsentBytes === this.#seenBytes) return false;
    this.#seenBytes = unsentBytes;
    if (unsentBytes > 0) uploads.steps++;
    return true;
  }
}

/**
 * How many of the bytes that were written to a connection the other end has not acknowledged yet.
 *
 * Only Linux tells. Elsewhere an upload seems to stand still once its rest fits into the send buffer. Source: proc(5).
 */
function unacknowledgedBytes({ localPort, remotePort, remoteFamily }: Socket): number {
  const hex = (port = 0) => port.toString(16).toUpperCase().padStart(4, "0");
  const established = new RegExp(`:${hex(localPort)} \\w+:${hex(remotePort)} 01 (\\w+):`);
  try {
    const table = readFileSync(`/proc/self/net/${remoteFamily === "IPv6" ? "tcp6" : "tcp"}`, "latin1");
    return Number.parseInt(established.exec(table)?.[1] ?? "0", 16);
  } catch {
    return 0;
  }
}
