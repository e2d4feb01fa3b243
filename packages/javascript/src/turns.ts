/** Lets large uploads take turns. cqueue/worker/engine/turns.py explains the rules. Sizes count characters of JSON. */
import { clearTimeout, setTimeout } from "./clock.js";
import { UPLOAD_BYTES_MIN, uploads } from "./uploads.js";

export const TO_NODES = {
  sizeMin: UPLOAD_BYTES_MIN,
  freeSize: 512 * 1024,
  latelyMs: 1_000,
  patienceMs: 1_000,
  progress: () => uploads.steps,
};
export const TO_CODECS = {
  sizeMin: 256 * 1024,
  freeSize: 4 * 1024 * 1024,
  latelyMs: 5_000,
  patienceMs: 10_000,
  progress: () => 0,
};
export type Pace = typeof TO_NODES;

/** How much of a request is under way to a codec, which gets the request's values one after another. */
export function sizeAtATime(size: number, values: number): number {
  return Math.min(size, Math.max(Math.floor(size / values), TO_CODECS.sizeMin));
}

/** The uploads to one destination, which begin in their order. */
export class Turns {
  readonly #pace: Pace;
  readonly #closing: AbortSignal;
  readonly #underWay = new Set<{ size: number }>();
  #lastInLine = Promise.resolve();
  #onEnd: (() => void) | undefined;
  #arrivedSize = 0;

  /** closing: no waiting upload begins after this signal. */
  constructor(pace: Pace, closing: AbortSignal) {
    this.#pace = pace;
    this.#closing = closing;
  }

  /** Call `upload` when it is its turn. */
  async run<Result>(size: number, upload: () => Promise<Result>): Promise<Result> {
    if (size < this.#pace.sizeMin) return upload();
    const turn = { size };
    this.#lastInLine = this.#lastInLine.then(async () => {
      while (!this.#hasRoom(size)) await this.#waitOrOvertake();
      this.#underWay.add(turn);
    });
    await this.#lastInLine;
    try {
      this.#closing.throwIfAborted();
      const result = await upload();
      this.#arrivedSize += size;
      this.#forgetLater(size);
      return result;
    } finally {
      this.#underWay.delete(turn);
      this.#onEnd?.();
    }
  }

  #forgetLater(size: number): void {
    setTimeout(() => {
      this.#arrivedSize -= size;
    }, this.#pace.latelyMs).unref();
  }

  #hasRoom(size: number): boolean {
    const total = [...this.#underWay].reduce((sum, turn) => sum + turn.size, size);
    return this.#underWay.size === 0 || total <= Math.max(this.#pace.freeSize, this.#arrivedSize);
  }

  #waitOrOvertake(): Promise<void> {
    const progress = this.#pace.progress();
    return new Promise((resolve) => {
      const timer = setTimeout(() => {
        if (this.#pace.progress() === progress) this.#underWay.clear();
        resolve();
      }, this.#pace.patienceMs).unref();
      this.#onEnd = () => resolve(clearTimeout(timer));
    });
  }
}
