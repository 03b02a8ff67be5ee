/** The ids of writes, which make retries safe. */

import { randomBytes } from "node:crypto";

import { create } from "@bufbuild/protobuf";

import { type OperationId, OperationIdSchema } from "./generated/latitude/v1/types_pb.js";
import { Moment, now } from "./wait.js";

const COUNTER_BITS = 22n;
// After this long without a reply, the estimate of the cluster's clock may have drifted too far.
const CLOCK_AGE_MS_MAX = 300_000;
// If the wall clock gains this much on the monotonic one, the machine may have slept.
const SLEEP_MS = 100;

/** The ids of one client. */
export class Ids {
  readonly #client = randomBytes(16);
  /** The sequence numbers that may still be sent, in ascending order. */
  readonly #open = new Set<bigint>();
  #sequence = 0n;
  #birth = 0n;
  #clock = 0n;
  #clockRead = new Moment();

  /** Takes the clock of a reply. Later births are above it. */
  observe(clock: bigint): void {
    if (!clock) return;
    this.#clock = clock;
    this.#clockRead = new Moment();
    if (clock >= this.#birth) this.#birth = clock + 1n;
  }

  get hasClock(): boolean {
    const { age, monotonic } = this.#clockRead;
    return this.#clock > 0n && age < Math.min(CLOCK_AGE_MS_MAX, now() - monotonic + SLEEP_MS);
  }

  begin(): OperationId {
    const estimate = this.#clock + (BigInt(Math.floor(now() - this.#clockRead.monotonic)) << COUNTER_BITS);
    if (estimate > this.#birth) this.#birth = estimate;
    const sequence = ++this.#sequence;
    const [answeredBelow] = this.#open.add(sequence);
    return create(OperationIdSchema, { birth: this.#birth, client: this.#client, sequence, answeredBelow });
  }

  end(id: OperationId): void {
    this.#open.delete(id.sequence);
  }
}
