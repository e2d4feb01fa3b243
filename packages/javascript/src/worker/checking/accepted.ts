/** The changes that a strict check accepts by name. cqueue/worker/checking/accepted.py has the same rules. */
import { patternOf } from "../steps/step-names.js";

/** In each name, `*` matches anything. */
export class Accepted {
  readonly #added: readonly string[];
  readonly #removed: readonly string[];

  constructor(added: readonly string[] = [], removed: readonly string[] = []) {
    this.#added = added;
    this.#removed = removed;
  }

  /** Whether `field:TYPE:PATH`, `schedule:NAME` or `queue:NAME` is accepted. */
  isDropped(name: string): boolean {
    const prefix = `${name.split(":")[0]}:`;
    return this.#removed.some((text) => text.startsWith(prefix) && patternOf(text).test(name));
  }

  /** Whether jobs of this type may keep the deadline of a wait, which is accepted as `WAIT` or `TYPE:WAIT`. */
  keepsDeadline(type: string, wait: string): boolean {
    return this.#added.some((text) => {
      const pattern = patternOf(text);
      return pattern.test(wait) || (text.includes(":") && pattern.test(`${type}:${wait}`));
    });
  }
}
