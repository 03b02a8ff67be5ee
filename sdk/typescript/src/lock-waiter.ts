/**
 * Waits until a lock that was refused may be free.
 *
 * The watch begins with the key's current state, so it cannot miss a release between the refusal and its own start. A
 * stale replica causes only a needless request.
 */

import { Context } from "./call.js";
import { LatitudeError } from "./errors.js";
import { Level } from "./generated/latitude/v1/types_pb.js";
import type { Nodes } from "./nodes.js";
import type { LockOptions } from "./options.js";
import type { WatchEvent } from "./results.js";
import { Session } from "./session.js";
import { successor } from "./span.js";
import { now, sleep, within } from "./wait.js";
import { Watch } from "./watch.js";

// The longest time between requests, and the time until a watch that has ended is replaced.
const WAIT_MS_MAX = 5000;
// How often a waiter checks that its watch works.
const CHECK_MS = 250;
// The time for further events, which may show that the lock is taken again.
const SETTLE_MS = 1;

/** Of a client's waiters for one lock, only the first watches it. So a release causes one request. */
export class LockWaiter {
  readonly #nodes: Nodes;
  readonly #keyspace: string;
  readonly #key: Uint8Array;
  readonly #signal: AbortSignal | undefined;
  readonly #timeoutMs: number;
  readonly #name: string;
  readonly #queue: Set<LockWaiter>;
  #giveTurn = () => {};
  #watch: Watch | undefined;
  #opensAt = 0;
  #isCaughtUp = false;
  #isHeld = false;
  /** When the lock is free, according to the last event. */
  #freeAt = Infinity;

  /** Joins the queue, until `close`. */
  constructor(nodes: Nodes, key: Uint8Array, { keyspace, signal }: LockOptions, timeoutMs: number) {
    this.#nodes = nodes;
    this.#keyspace = keyspace || "locks";
    this.#key = key;
    this.#signal = signal;
    this.#timeoutMs = timeoutMs;
    this.#name = `${this.#keyspace} ${Buffer.from(key).toString("hex")}`;
    this.#queue = nodes.lockQueues.get(this.#name) ?? new Set();
    nodes.lockQueues.set(this.#name, this.#queue.add(this));
  }

  /** Resolves when the lock was released or should have expired. Without a working watch, it waits `pauseMs`. */
  async wait(pauseMs: number, deadline: number): Promise<void> {
    const latest = Math.min(deadline, now() + WAIT_MS_MAX);
    if (this.#first !== this) await within(new Promise<void>((wake) => (this.#giveTurn = wake)), latest - now(), this.#signal);
    if (this.#first !== this || this.#nodes.closed.aborted) return;
    if (!this.#watch && now() >= this.#opensAt) this.#open();
    const blindUntil = Math.min(latest, now() + pauseMs);
    while (this.#watch && !this.#nodes.closed.aborted) {
      const isWorking = this.#isCaughtUp && !this.#watch.stalled;
      const leftMs = Math.min(this.#freeAt, isWorking ? latest : blindUntil) - now();
      if (leftMs <= 0) {
        if (this.#freeAt <= now()) this.#freeAt = Infinity;
        return;
      }
      try {
        const event = await this.#watch.receive(Math.min(leftMs, CHECK_MS));
        if (event) this.#apply(event);
      } catch (error) {
        if (!(error instanceof LatitudeError)) throw error;
        this.#watch.close();
        this.#watch = undefined;
        this.#opensAt = now() + WAIT_MS_MAX;
      }
    }
    await sleep(blindUntil - now(), this.#signal);
  }

  /** Closes the watch, and passes the turn on. */
  close(): void {
    this.#watch?.close();
    this.#queue.delete(this);
    if (this.#first) this.#first.#giveTurn();
    else this.#nodes.lockQueues.delete(this.#name);
  }

  get #first(): LockWaiter | undefined {
    return this.#queue.values().next().value;
  }

  #open(): void {
    const span = { keyspace: this.#keyspace, start: this.#key, end: successor(this.#key) };
    const request = { ...span, level: Level.SEQUENTIAL, initial: true, everyChange: false, sinceMs: 0n };
    const context = new Context(this.#nodes, new Session(false));
    this.#watch = new Watch(context, request, this.#timeoutMs, { signal: this.#signal }, true);
    this.#isCaughtUp = this.#isHeld = false;
  }

  #apply({ kind, ttlMs = Infinity }: WatchEvent): void {
    if (kind === "caughtUp") this.#isCaughtUp = true;
    else this.#isHeld = kind === "put";
    if (!this.#isHeld) this.#freeAt = now() + SETTLE_MS;
    // A request for an expired lock succeeds before the cluster has removed the key.
    else if (kind === "put") this.#freeAt = now() + ttlMs + SETTLE_MS;
  }
}
