/** Keeps a cache from returning a value that it has deleted or replaced. A new session may still read such a value. */

import type { LatitudeError } from "./errors.js";
import type { Entry, Written } from "./results.js";

const KEYS_MAX = 10_000;

/** The version times of the keys that a process has written last. */
export class OwnWrites {
  /** The latest write is last. */
  readonly #times = new Map<string, bigint>();

  /** Takes the results of a batch that has written `keys`. */
  add(keys: string[], results: (Entry | Written | LatitudeError)[]): void {
    keys.forEach((key, index) => {
      const [earlier, time] = [this.timeOf(key), (results[index] as Partial<Written>).version?.time];
      if (time === undefined || time < earlier) return;
      this.#times.delete(key);
      this.#times.set(key, time);
      if (this.#times.size > KEYS_MAX) this.#times.delete(this.#times.keys().next().value!);
    });
  }

  /** Ask before the read. A write that overlaps it must not turn it into a miss. */
  timeOf(key: string): bigint {
    return this.#times.get(key) ?? 0n;
  }

  /** The times of all keys, for a scan. */
  copy(): Map<string, bigint> {
    return new Map(this.#times);
  }
}

/** Whether an entry exists, and has not lost to a write at `time`. */
export function isCurrent({ version }: Entry, time = 0n): boolean {
  return version !== undefined && version.time >= time;
}
