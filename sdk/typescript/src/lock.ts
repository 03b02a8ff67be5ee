/** Locks, which a timer renews. */

import { milliseconds } from "./arguments.js";
import { type Command, Context } from "./call.js";
import { copy, type Data, encode, text } from "./data.js";
import { invalid, LatitudeError, LockLostError, UnknownOutcomeError } from "./errors.js";
import { isTemporary } from "./failure.js";
import type { LockResult } from "./generated/latitude/v1/latitude_pb.js";
import { LockWaiter } from "./lock-waiter.js";
import type { LockOptions, TryLockOptions } from "./options.js";
import { resultOf } from "./results.js";
import { Session } from "./session.js";
import { Moment, now, onAbort, sleep } from "./wait.js";

// Timers do not count the time that the machine sleeps, so a guard looks at the clocks at least this often.
const CHECK_MS = 1000;
// A try gets this long even at the end of a wait, because an interrupted one may leave the lock taken.
const TRY_MS_MIN = 1000;

interface Lock {
  keyspace: string | undefined;
  key: Uint8Array;
  ttlMs: bigint;
}

/** A lock that this client has taken. */
export class Guard {
  /** It is higher for each new holder. Pass it to the protected resource, which rejects lower ones. */
  readonly fence: bigint;
  readonly #ending = new AbortController();
  /** Aborts with a `LockLostError` when the lock is lost or released, or the client is closed. */
  readonly signal: AbortSignal = this.#ending.signal;
  readonly #context: Context;
  readonly #lock: Lock;
  /** The first sending of the last command that took or renewed the lock. */
  #sent: Moment;
  #validMs: number;
  #release: Promise<void> | undefined;

  private constructor(context: Context, lock: Lock, result: LockResult, sent: Moment) {
    this.fence = result.fence;
    this.#context = context.inBackground();
    this.#lock = lock;
    this.#sent = sent;
    this.#validMs = Number(result.validMs);
    const end = () => this.#end();
    const forgetClient = onAbort(context.nodes.closed, end);
    onAbort(this.signal, forgetClient);
    if (context.nodes.closed.aborted) end();
    this.#expire().then(end, end);
    this.#renew().then(end, end);
  }

  /** @internal */
  static async take(
    context: Context,
    name: Data,
    options: TryLockOptions,
    deadline: number,
  ): Promise<Guard | undefined> {
    const { keyspace, value = "", ackReplicas, signal } = options;
    const [key, ttlMs] = [copy(name), BigInt(milliseconds(options.ttlMs ?? 10_000, "ttlMs"))];
    const command: Command = { keyspace, operation: { case: "lock", value: { key, value: encode(value), ttlMs } } };
    const sent = new Moment();
    const result = resultOf(await context.execute({ ...command, ackReplicas }, deadline, signal), "lock");
    if (!result.applied) return undefined;
    const guard = new Guard(context, { keyspace, key, ttlMs }, result, sent);
    if (guard.held) return guard;
    await guard.release();
    return undefined;
  }

  /** @internal */
  static async wait(context: Context, name: Uint8Array, options: LockOptions, timeoutMs: number): Promise<Guard> {
    const waitMs = options.waitMs ?? Infinity;
    if (typeof waitMs !== "number" || Number.isNaN(waitMs)) throw invalid("`waitMs` must be a number of milliseconds");
    const deadline = now() + waitMs;
    // However short the wait, a free lock is taken over a slow link.
    let tryMs = timeoutMs;
    let waiter: LockWaiter | undefined;
    try {
      for (let pauseMs = 20; ; pauseMs = Math.min(2 * pauseMs, 250)) {
        let failure: string | undefined;
        try {
          const guard = await Guard.take(context, name, options, now() + tryMs);
          if (guard) return guard;
        } catch (error) {
          if (options.signal?.aborted || !(error instanceof UnknownOutcomeError || isTemporary(error))) throw error;
          if (error.reason === "SESSION_RESET") throw error;
          failure = `was not taken in time: ${error.message}`;
        }
        if (now() >= deadline) {
          throw new LatitudeError("DEADLINE_EXCEEDED", `the lock "${text(name)}" ${failure ?? "is still held"}`);
        }
        const jitteredMs = pauseMs * (0.5 + Math.random());
        if (failure) await sleep(Math.min(jitteredMs, deadline - now()), options.signal);
        else await (waiter ??= new LockWaiter(context.nodes, name, options, timeoutMs)).wait(jitteredMs, deadline);
        tryMs = Math.min(timeoutMs, Math.max(deadline - now(), TRY_MS_MIN));
      }
    } finally {
      waiter?.close();
    }
  }

  /** Reads the clock, so it is right even after a blocked event loop. Once it is false, it stays so. */
  get held(): boolean {
    if (this.#leftMs <= 0) this.#end();
    return !this.signal.aborted;
  }

  /** Throws `LockLostError` unless the lock is held. */
  check(): void {
    if (!this.held) throw this.signal.reason;
  }

  /** Frees the lock. If the cluster cannot be reached, the lock expires after its TTL. */
  release(): Promise<void> {
    return (this.#release ??= this.#unlock());
  }

  /** @internal */
  async protect<T>(work: (guard: Guard) => T | Promise<T>): Promise<T> {
    try {
      const result = await work(this);
      if (!this.#release) this.check();
      return result;
    } finally {
      await this.release();
    }
  }

  get #leftMs(): number {
    return this.#validMs - this.#sent.age;
  }

  #end(): void {
    if (this.signal.aborted) return;
    this.#ending.abort(new LockLostError("LOCK_LOST", `the lock "${text(this.#lock.key)}" is no longer held`));
  }

  async #expire(): Promise<void> {
    while (this.held) await sleep(Math.min(this.#leftMs, CHECK_MS), this.signal);
  }

  async #renew(): Promise<void> {
    // A renewal must not wait for the writes of the caller's session.
    const renewals = new Context(this.#context.nodes, new Session(true)).inBackground();
    const { keyspace, key, ttlMs } = this.#lock;
    const command: Command = { keyspace, operation: { case: "renewLock", value: { key, fence: this.fence, ttlMs } } };
    for (let sent = this.#sent; ; ) {
      // A third of the time that was left at the last sending.
      await sleep((this.#leftMs + sent.age) / 3 - sent.age, this.signal);
      if (!this.held) return;
      sent = new Moment();
      const result = await this.#try(renewals, command, this.#leftMs, this.signal);
      if (!result) continue;
      if (!result.applied || !this.held) return;
      this.#sent = sent;
      this.#validMs = Number(result.validMs);
    }
  }

  async #unlock(): Promise<void> {
    this.#end();
    const { keyspace, key } = this.#lock;
    const command: Command = { keyspace, operation: { case: "unlock", value: { key, fence: this.fence } } };
    await this.#try(this.#context, command, Math.min(Math.max(this.#leftMs, 1000), 10_000));
  }

  async #try(context: Context, command: Command, timeoutMs: number, signal?: AbortSignal): Promise<LockResult | undefined> {
    try {
      return resultOf(await context.execute(command, now() + timeoutMs, signal), "lock");
    } catch (error) {
      if (error instanceof LatitudeError) return undefined;
      throw error;
    }
  }
}
