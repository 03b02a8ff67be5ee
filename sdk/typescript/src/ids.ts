/** The ids of writes, which make retries safe. `docs/internals/clocks.md` explains the estimate of the clock. */

import { randomBytes } from "node:crypto";

import { create } from "@bufbuild/protobuf";

import { type OperationId, OperationIdSchema } from "./generated/latitude/v1/types_pb.js";
import { Moment, now } from "./wait.js";

const COUNTER_BITS = 22n;
// After this long without a usable reading, the client reads the clock before it writes.
const CLOCK_AGE_MS_MAX = 300_000;
// If the wall clock gains this much on the monotonic one, the machine may have slept.
const SLEEP_MS = 100;
// A reading further below the estimate comes from a late reply or a wrong clock.
const BEHIND_MS_MAX = 500;
// Any other lowers the estimate by at most this share of the elapsed time, and by at most this step.
const SLEW = 1 / 32;
const STEP_MS_MAX = 50;
// The most by which this machine's clock runs fast.
const DRIFT = 1 / 2000;

/** The ids of one client. */
export class Ids {
  /** The last epoch in which any session has read the clock. */
  confirmedEpoch = 0;
  #epoch = 0;
  #client = randomBytes(16);
  /** The sequence numbers that may still be sent, in ascending order. */
  readonly #open = new Set<bigint>();
  #sequence = 0n;
  #birth = 0n;
  /** The estimate of the cluster's clock, and the time at which it held. */
  #clockMs = 0;
  #at = new Moment();

  /** It is above the clock of every reply so far. */
  get birth(): bigint {
    return this.#birth;
  }

  /** Takes the clock of a reply. Later births are above it. */
  observe(clock: bigint): void {
    if (!clock) return;
    if (clock >= this.#birth) this.#birth = clock + 1n;
    this.epoch();
    const at = new Moment();
    const elapsedMs = at.monotonic - this.#at.monotonic;
    const [estimateMs, readingMs] = [this.#clockMs + elapsedMs, Number(clock >> COUNTER_BITS)];
    if (readingMs < estimateMs - BEHIND_MS_MAX) return;
    this.#clockMs = Math.max(readingMs, estimateMs - Math.min(elapsedMs * SLEW, STEP_MS_MAX));
    this.#at = at;
  }

  /** Increases when the estimate is old or discarded, or after a sleep. Sessions then read the clock before writing. */
  epoch(): number {
    const { age, monotonic } = this.#at;
    const elapsedMs = now() - monotonic;
    if (age > Math.min(CLOCK_AGE_MS_MAX, elapsedMs + SLEEP_MS)) {
      this.#clockMs += elapsedMs * (1 - DRIFT);
      this.#at = new Moment();
      this.#epoch++;
    }
    return this.#epoch;
  }

  begin(): OperationId {
    const estimate = BigInt(Math.floor(this.#clockMs + now() - this.#at.monotonic)) << COUNTER_BITS;
    if (estimate > this.#birth) this.#birth = estimate;
    const sequence = ++this.#sequence;
    const [answeredBelow] = this.#open.add(sequence);
    return create(OperationIdSchema, { birth: this.#birth, client: this.#client, sequence, answeredBelow });
  }

  end(id: OperationId): void {
    this.#open.delete(id.sequence);
  }

  /** Takes a new client id. Writes in flight keep the old one. */
  replaceClient(): void {
    this.#client = randomBytes(16);
  }

  /** Makes each session read the clock before it writes, because the estimate is behind. */
  expireClock(): void {
    this.#epoch++;
  }

  /** Discards an estimate that is ahead. The births of one client id never decrease, so the id changes too. */
  discardClock(rejected: OperationId): void {
    if (!this.#client.equals(rejected.client)) return;
    this.replaceClient();
    this.#birth = 0n;
    this.#clockMs = 0;
    this.#epoch++;
  }
}
