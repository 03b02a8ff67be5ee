/** Keeps a cache from returning a value that it has deleted or replaced. A new session may still read such a value. */

import type { Client } from "./client.js";
import { LatitudeError } from "./errors.js";
import type { Options } from "./options.js";
import type { Entry, Written } from "./results.js";
import { now } from "./wait.js";

const KEYS_MAX = 10_000;
// The timeout of a read that proves its replica fresh, and the pause after a failure. In a cut, each such read fails.
const [PROOF_MS, PROOF_PAUSE_MS] = [500, 5000];

/** The version times of the keys that a process has written last. */
export class OwnWrites {
  /** The latest write is last. */
  readonly #times = new Map<string, bigint>();
  /** The newest time of a write that `#times` lacks: an evicted one, or a `clear`. */
  #forgotten = 0n;
  /** The last reset of the session, with its time on the cluster's clock and on this machine's. */
  #reset = { resets: 0, time: 0n, at: 0 };
  #nextProofAt = 0;

  /** Takes the results of a batch that has written `keys`. */
  add(keys: string[], results: (Entry | Written | LatitudeError)[]): void {
    keys.forEach((key, index) => {
      const [earlier, time] = [this.timeOf(key), (results[index] as Partial<Written>).version?.time];
      if (time === undefined || time < earlier) return;
      this.#times.delete(key);
      this.#times.set(key, time);
      if (this.#times.size <= KEYS_MAX) return;
      const [oldest, oldestTime] = this.#times.entries().next().value!;
      this.#times.delete(oldest);
      this.#forget(oldestTime);
    });
  }

  addClear(db: Client): void {
    this.#forget(db.progress.time);
  }

  /** A forgotten write of an earlier session may have deleted or replaced an entry whose version has a lower time. */
  floor(db: Client): bigint {
    if (db.progress.resets !== this.#reset.resets) {
      this.#reset = { ...db.progress, at: now() };
      this.#nextProofAt = now() + PROOF_PAUSE_MS;
    }
    return this.#forgotten < this.#reset.time ? this.#forgotten : this.#reset.time;
  }

  /** Omits the entries below the floor, unless their replica proves that it has all writes from before the reset. */
  async readCurrent(db: Client, read: (options?: Options) => Promise<Entry[]>): Promise<(Entry | undefined)[]> {
    const floor = this.floor(db);
    const current = (await read()).map((entry) => (!entry.exists || isCurrent(entry, floor) ? entry : undefined));
    if (!current.includes(undefined) || now() < this.#nextProofAt) return current;
    try {
      // The bound counts from the time at which the replica serves the read.
      return await read({ maxStalenessMs: now() - this.#reset.at - PROOF_MS, timeoutMs: PROOF_MS });
    } catch (error) {
      if (!(error instanceof LatitudeError)) throw error;
      this.#nextProofAt = now() + PROOF_PAUSE_MS;
      return current;
    }
  }

  /** Ask before the read. A write that overlaps it must not turn it into a miss. */
  timeOf(key: string): bigint {
    return this.#times.get(key) ?? 0n;
  }

  /** The times of all keys, for a scan. */
  copy(): Map<string, bigint> {
    return new Map(this.#times);
  }

  #forget(time: bigint): void {
    if (time > this.#forgotten) this.#forgotten = time;
  }
}

/** Whether an entry exists, and has not lost to a write at `time`. */
export function isCurrent({ version }: Entry, time = 0n): boolean {
  return version !== undefined && version.time >= time;
}
