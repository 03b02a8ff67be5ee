/** Watches, which resume after failures. */

import { fromBinary } from "@bufbuild/protobuf";

import { serialize } from "./arguments.js";
import { jitter, OVERLOAD_PAUSE_MS_MAX } from "./backoff.js";
import { type Context, OF_THE_TOKEN } from "./call.js";
import { EMPTY } from "./data.js";
import { cancelled, LatitudeError, sessionReset } from "./errors.js";
import { Failure, isTemporary } from "./failure.js";
import * as pb from "./generated/latitude/v1/latitude_pb.js";
import type { Link } from "./link.js";
import type { WatchOptions } from "./options.js";
import type { Pooled } from "./pool.js";
import { decodePosition, encodePosition, type Position } from "./position.js";
import { Parts } from "./progress.js";
import { caughtUp, events, type WatchEvent } from "./results.js";
import { now, onAbort, real, sleep, within } from "./wait.js";

// A node sends a frame at least once a second.
const SILENCE_MS = 4000;
// The wait for the first frame. It takes four round trips on a new connection with TLS.
const OPENING_ROUND_TRIPS = 6;
// How long a watch stays with a node that cannot reach some of its keys.
const STALLED_MS = 5000;
const PAUSE_MS = 100;
// How many periods of silence a watch waits behind the large frames of others.
const BUSY_PERIODS_MAX = 10;
const FOREIGN = "the nodes now belong to another cluster: connect again, and watch with the initial content";

type Request = Pick<pb.WatchRequest, "keyspace" | "start" | "end" | "level" | "initial" | "everyChange" | "sinceMs">;

/** The changes of some keys. It resumes after failures, at any node. Leaving a `for await` loop closes it. */
export class Watch implements AsyncIterable<WatchEvent> {
  readonly #context: Context;
  readonly #request: Request;
  readonly #timeoutMs: number;
  /** Without initial content, a position or `sinceMs`, a watch may miss writes until it has caught up. */
  readonly #beginsNow: boolean;
  /** No read depends on the events of a hint, so it joins no tokens. */
  readonly #isHint: boolean;
  readonly #closing = new AbortController();
  readonly #forgetSignals: (() => void)[];
  readonly #startTimer: NodeJS.Timeout;
  /** Wakes the callers and the reader of frames when the state has changed. */
  readonly #waiters = new Set<() => void>();
  /** The events that were not returned yet, the next one last. */
  #events: WatchEvent[] = [];
  #received: Position;
  #returned: Position;
  #owesCaughtUp: boolean;
  #isReady = false;
  #isStalled = false;
  #failure = Failure.unsent("no reply in time");
  #error: Error | undefined;
  /** Until its first event, a new watch has only the session's token, which may be reset meanwhile. */
  #followsSession: boolean;
  readonly #earlierBlockages: number;

  /** @internal */
  constructor(context: Context, request: Request, timeoutMs: number, { position, signal }: WatchOptions, isHint = false) {
    this.#isHint = isHint;
    this.#context = context.inBackground();
    // A position without marks is from a watch that had not passed its first frame, so it begins again.
    this.#request = { ...request, initial: request.initial || (Boolean(position) && !request.sinceMs) };
    this.#timeoutMs = timeoutMs;
    this.#followsSession = !position;
    this.#earlierBlockages = context.session.blockages;
    this.#owesCaughtUp = request.initial;
    this.#received = position ? decodePosition(position) : { token: context.session.token, marks: EMPTY };
    this.#returned = this.#received;
    this.#beginsNow = !this.#request.initial && !request.sinceMs;
    this.#startTimer = real.setTimeout(() => this.#end(this.#failure.toError()), Math.min(timeoutMs, 2 ** 31 - 1));
    this.#forgetSignals = [onAbort(context.nodes.closed, () => this.close())];
    if (signal) this.#forgetSignals.push(onAbort(signal, () => this.#end(cancelled(signal))));
    if (signal?.aborted) this.#end(cancelled(signal));
    this.#run(context, !position && !isHint).catch((error: Error) => this.#end(error));
  }

  /** Resumes after the events that were returned, or shortly before. Store it once they are handled. */
  get position(): string {
    return encodePosition(this.#returned);
  }

  /** Whether the changes of some keys cannot be followed now. */
  get stalled(): boolean {
    return this.#isStalled;
  }

  /** Resolves once later writes are certain to be reported. */
  async ready(): Promise<this> {
    await this.#until(() => this.#isReady);
    if (!this.#isReady) throw this.#error ?? cancelled(this.#closing.signal);
    return this;
  }

  /** The next event. Undefined if there is none within `timeoutMs`, or the watch is closed. */
  async receive(timeoutMs = Infinity): Promise<WatchEvent | undefined> {
    const deadline = now() + timeoutMs;
    do await this.#until(() => this.#events.length > 0, deadline);
    while (!this.#events.length && !this.#closing.signal.aborted && now() < deadline);
    if (this.#error) throw this.#error;
    const event = this.#events.pop();
    if (event && !this.#events.length) {
      this.#returned = this.#received;
      this.#wake();
    }
    return event;
  }

  async *[Symbol.asyncIterator](): AsyncGenerator<WatchEvent, void> {
    try {
      for (let event; (event = await this.receive()); ) yield event;
    } finally {
      this.close();
    }
  }

  close(): void {
    this.#end(undefined);
  }

  #end(error: Error | undefined): void {
    if (this.#closing.signal.aborted) return;
    const isForeign = this.#context.nodes.isForeign && isTemporary(error);
    this.#error = isForeign ? new LatitudeError("POSITION_FOREIGN", FOREIGN) : error;
    this.#events = [];
    real.clearTimeout(this.#startTimer);
    this.#forgetSignals.forEach((forget) => forget());
    this.#closing.abort();
    this.#wake();
  }

  /** How often the client has given up a blocked session since the watch began. */
  get #blockages(): number {
    return this.#context.session.blockages - this.#earlierBlockages;
  }

  #wake(): void {
    this.#waiters.forEach((wake) => wake());
  }

  /** Waits for the condition, the deadline or the end of the watch. */
  async #until(condition: () => boolean, deadline = Infinity): Promise<void> {
    for (let hasTime = true; hasTime && !condition() && !this.#closing.signal.aborted; hasTime = now() < deadline) {
      let wake = () => {};
      const woken = new Promise<void>((resolve) => this.#waiters.add((wake = resolve)));
      await within(woken, deadline - now());
      this.#waiters.delete(wake);
    }
  }

  /** Reads frames until it fails for good. Closing the watch makes it fail. */
  async #run(caller: Context, isNew: boolean): Promise<never> {
    const { session } = this.#context;
    const { signal } = this.#closing;
    if (isNew) {
      // Replaces a token that the cluster no longer accepts.
      await caller.join([], now() + this.#timeoutMs, signal);
      this.#returned = this.#received = { token: session.token, marks: EMPTY };
    }
    let failedAt: Link | Failure | undefined;
    for (let pauseMs = PAUSE_MS; ; ) {
      const link = await this.#connect(failedAt);
      const failure = (this.#failure = link instanceof Failure ? link : await this.#follow(link));
      failedAt = leavesNode(failure) ? link : undefined;
      const { token, marks } = this.#received;
      this.#isStalled = true;
      if (failure.reason === "TOKEN_FOREIGN" && token.length && marks.length) {
        // The cluster was recovered. The node answers the old position with a reset.
        this.#received = { token: EMPTY, marks };
      } else if (!failure.isTemporary || failure.isForeign) {
        throw failure.toError();
      }
      pauseMs = failure.isOverload ? Math.min(2 * pauseMs, OVERLOAD_PAUSE_MS_MAX) : PAUSE_MS;
      await sleep(jitter(Math.max(failure.retryAfterMs, pauseMs)), signal);
    }
  }

  /** The home link, or the detour if the watch has just failed at home. */
  async #connect(failedAt: Link | Failure | undefined): Promise<Link | Failure> {
    const { nodes } = this.#context;
    const deadline = now() + this.#timeoutMs;
    const home = await nodes.connect(deadline, this.#closing.signal);
    if (home instanceof Failure || home !== failedAt || nodes.url.seeds.length === 1) return home;
    return (await nodes.detour.connect(home, deadline, this.#closing.signal)) ?? home;
  }

  /** Makes one call of `Watch`, and judges its node by the failure. */
  async #follow(link: Link): Promise<Failure> {
    const { nodes } = this.#context;
    const [shared, call] = [nodes.pool.acquire(nodes.url, link.connection.address), new AbortController()];
    try {
      const failure = await this.#read(shared, link.roundTripMs, call.signal);
      if (leavesNode(failure) && !this.#closing.signal.aborted) {
        nodes.pool.retire(shared);
        if (link.isDetour) nodes.detour.leave(link);
        else if (failure.isOfTheNode) nodes.switchFrom(link);
      }
      return failure;
    } finally {
      call.abort();
      nodes.pool.release(shared);
    }
  }

  /** Reads a frame only after the events of the last one were returned. */
  async #read(shared: Pooled, roundTripMs: number, ended: AbortSignal): Promise<Failure> {
    const { token, marks: position } = this.#received;
    const sinceMs = position.length ? 0n : this.#request.sinceMs;
    const request = serialize(pb.WatchRequestSchema, { ...this.#request, token, position, sinceMs, reportProgress: true });
    const frames = shared.connection.watch(request, ended);
    const parts = new Parts((bytes) => fromBinary(pb.WatchFrameSchema, bytes));
    let silenceMs = Math.max(SILENCE_MS, OPENING_ROUND_TRIPS * roundTripMs);
    for (let flowed = now(); ; silenceMs = SILENCE_MS) {
      const outcome = await this.#unlessSilent(frames.next(), shared, silenceMs);
      if (outcome instanceof Failure) return outcome;
      const frame = parts.add(parts.decode(outcome));
      if (!frame) {
        shared.lastPart = now();
        continue;
      }
      if (this.#request.everyChange && frame.events.some(({ detail }) => !detail)) {
        throw new LatitudeError("NOT_ENABLED", `${shared.connection.address} is too old to report every change: upgrade it`);
      }
      const failure = this.#isHint ? undefined : await this.#cover(frame);
      if (failure) return failure;
      this.#accept(frame);
      this.#followsSession &&= !frame.events.length;
      if (!this.#isStalled) flowed = now();
      const hasGivenUp = now() - flowed > STALLED_MS;
      await this.#until(() => !this.#events.length || !this.#isReady);
      if (hasGivenUp) {
        if (this.#followsSession && this.#blockages > 0) throw sessionReset();
        return Failure.unsent(`${shared.connection.address} cannot reach some of the keys`);
      }
    }
  }

  async #unlessSilent(
    next: Promise<{ value: Uint8Array | Failure }>,
    shared: Pooled,
    silenceMs: number,
  ): Promise<Uint8Array | Failure> {
    for (let periods = 0; periods <= BUSY_PERIODS_MAX; periods++) {
      const result = await within(next, silenceMs, this.#closing.signal);
      if (result) return result.value;
      if (now() - shared.lastPart >= SILENCE_MS) break;
    }
    return Failure.unsent(`${shared.connection.address} sends no frames`);
  }

  /** Adds a frame to the session, because a read after an event must not be older than that event. */
  async #cover(frame: pb.WatchFrame): Promise<Failure | undefined> {
    const token = frame.token.length ? frame.token : this.#received.token;
    // The token includes the watch's first one, which may block every new session.
    if (frame.events.length && token.length && this.#blockages > 1) throw sessionReset();
    try {
      if (frame.events.length && token.length) await this.#join([token]);
      return undefined;
    } catch (error) {
      if (!(error instanceof LatitudeError)) throw error;
      // Resets the client's own session, and fails for any other.
      if (OF_THE_TOKEN.includes(error.reason)) await this.#join([]);
      // The events come again, and the next call reports what is wrong.
      return Failure.unsent(error.message);
    }
  }

  #join(tokens: Uint8Array[]): Promise<void> {
    return this.#context.join(tokens, now() + this.#timeoutMs, this.#closing.signal);
  }

  #accept(frame: pb.WatchFrame): void {
    if (this.#closing.signal.aborted) return;
    let { token, marks } = this.#received;
    this.#isReady ||= frame.caughtUp || !this.#beginsNow;
    if (this.#isReady) real.clearTimeout(this.#startTimer);
    if (frame.position.length) marks = Buffer.concat([frame.positionContinues ? marks : EMPTY, frame.position]);
    if (frame.token.length) token = frame.token;
    this.#received = { token, marks };
    const fresh = events(frame);
    if (frame.caughtUp && this.#owesCaughtUp) {
      this.#owesCaughtUp = false;
      fresh.push(caughtUp());
    }
    this.#events = fresh.reverse().concat(this.#events);
    if (!this.#events.length) this.#returned = this.#received;
    this.#isStalled = frame.stalled.length > 0;
    this.#wake();
  }
}

function leavesNode(failure: Failure): boolean {
  return failure.isTemporary && failure.reason !== "RATE_LIMITED";
}
