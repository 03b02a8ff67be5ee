/** The command stream to one node, and the session slots on it. */

import { create, fromBinary, toBinary } from "@bufbuild/protobuf";
import { BinaryWriter, WireType } from "@bufbuild/protobuf/wire";

import type { Connection } from "./connection.js";
import { Failure } from "./failure.js";
import * as pb from "./generated/latitude/v1/latitude_pb.js";
import type { Level, OperationId } from "./generated/latitude/v1/types_pb.js";
import type { Ids } from "./ids.js";
import { GRACE_MS, Parts, PATIENCE_MS, Progress } from "./progress.js";
import type { Session, Slot } from "./session.js";
import { now, real, sleep } from "./wait.js";

const FRAME_COMMANDS_MAX = 1024;
const FRAME_BYTES = 1 << 20;
const SLOTS_MAX = 1023;
const IDLE_CHECK_MS = 100;
// Each attempt overwrites the same fields and encodes them at once. `create` would visit every field of the schema.
const attemptFields = create(pb.CommandSchema);

/** A command, as the fields that its attempts share and those that may change. */
export interface Attempt {
  /** An encoded `Command`. */
  body: Uint8Array;
  id: OperationId | undefined;
  idReplaceable: boolean;
  level: Level;
  timeoutMs: number;
  /** Whether the session never has another command in flight, and so can do without a slot. */
  isAlone: boolean;
}

export interface Sent {
  tag: bigint;
  /** The number of its frame in the stream, from 1. */
  frame: number;
  outcome: Promise<pb.Reply | Failure>;
}

interface Pending {
  resolve: (outcome: pb.Reply | Failure) => void;
  session: Session;
  slot: Slot;
}

/** Sends the commands of one turn of the event loop in one frame. */
export class Link {
  readonly opened = now();
  readonly region: string;
  readonly node: number;
  readonly progress = new Progress();
  hasFailed = false;
  readonly #parts = new Parts((bytes) => fromBinary(pb.ReplyFrameSchema, bytes));
  readonly #ids: Ids;
  readonly #stream: ReturnType<Connection["commands"]>;
  readonly #pending = new Map<bigint, Pending>();
  readonly #freeSlots: number[];
  #frame = new BinaryWriter();
  #frameCommands = 0;
  #frameBytes = 0;
  #lastTag = 0n;
  /** The first frame requests progress. */
  #lastFrame = 1;
  /** When a command last succeeded. */
  #served = this.opened;
  /** When the first command was sent that timed out after the last frame. */
  #unansweredSince = -Infinity;

  constructor(
    readonly connection: Connection,
    hello: pb.HelloReply,
    ids: Ids,
    /** An upper bound, from the fastest reply. */
    public roundTripMs = 0,
    /** A detour takes no slots, because they merge the tokens of only one stream. A former home link is one too. */
    public isDetour = false,
  ) {
    this.region = hello.region;
    this.node = hello.node;
    this.#ids = ids;
    const length = Math.min(hello.sessionSlots, SLOTS_MAX);
    this.#freeSlots = Array.from({ length }, (_, index) => length - index);
    this.#stream = connection.commands();
    this.#stream.on("data", (frame: Uint8Array) => this.#receive(frame));
    this.#stream.on("error", (error) => this.#break(connection.failure(error)));
    this.#stream.on("end", () => this.#break(Failure.unanswered(`${connection.address} has ended the stream`)));
    this.#stream.write(toBinary(pb.CommandFrameSchema, create(pb.CommandFrameSchema, { reportProgress: true })));
  }

  /** Whether the link works, and the node has just sent a frame. */
  get isAlive(): boolean {
    return !this.hasFailed && now() - this.progress.heard < PATIENCE_MS + GRACE_MS;
  }

  /** The least time that an attempt gets at this distance. */
  get patienceMs(): number {
    return Math.max(PATIENCE_MS, 2 * this.roundTripMs);
  }

  get isIdle(): boolean {
    return !this.#pending.size;
  }

  /** Whether no command has succeeded lately, and none is in flight. */
  get servesNothing(): boolean {
    return this.isIdle && now() - this.#served > PATIENCE_MS;
  }

  send({ body, id, idReplaceable, level, timeoutMs, isAlone }: Attempt, session: Session): Sent | Failure {
    if (this.hasFailed) return Failure.unsent("the connection has failed");
    const held = !this.isDetour && session.slot?.link === this ? session.slot : undefined;
    const sessionSlot = this.isDetour ? 0 : (held?.number ?? this.#freeSlots.pop() ?? 0);
    if (!sessionSlot && !isAlone && !this.isDetour) return Failure.overloaded("too many sessions have calls in flight");
    const slot = held ?? { link: this, number: sessionSlot, commands: 0 };
    if (!this.isDetour) session.slot = slot;
    slot.commands++;
    const tag = ++this.#lastTag;
    const slotReset = !held && sessionSlot > 0;
    const fields = { tag, id, idReplaceable, level, timeoutMs, token: session.token, sessionSlot, slotReset };
    this.#append(body, toBinary(pb.CommandSchema, Object.assign(attemptFields, fields)));
    const outcome: Sent["outcome"] = new Promise((resolve) => this.#pending.set(tag, { resolve, session, slot }));
    return { tag, frame: this.#lastFrame, outcome };
  }

  /** Ignores the reply to a command. */
  abandon(tag: bigint): void {
    this.#finish(tag);
  }

  /** Notes that a command has timed out. Short timeouts add up, so that they also find a silent node. */
  timedOut(sent: number, patienceMs: number): Failure {
    const silence = Failure.unanswered(`no reply in time from ${this.connection.address}`);
    const heard = Math.max(this.progress.heard, this.opened);
    if (this.#unansweredSince < heard) this.#unansweredSince = sent;
    if (heard <= this.#unansweredSince && this.#unansweredSince < now() - patienceMs) this.#fail(silence);
    return this.isAlive && heard > sent ? Failure.late(silence.message) : silence;
  }

  leaveSilent(): void {
    this.#fail(Failure.unanswered(`no reply in time from ${this.connection.address}`));
  }

  leave(): void {
    this.#fail(Failure.unanswered(`the client has left ${this.connection.address}`));
  }

  /** Lets the calls in flight finish, unless the client is closed. */
  async leaveWhenIdle(closed: AbortSignal): Promise<void> {
    do await sleep(IDLE_CHECK_MS, closed).catch(() => {});
    while (!closed.aborted && (!this.isIdle || this.connection.hasUnaryCalls));
    this.leave();
  }

  #append(body: Uint8Array, rest: Uint8Array): void {
    const length = body.length + rest.length;
    if (this.#frameCommands === FRAME_COMMANDS_MAX || this.#frameBytes + length > FRAME_BYTES) this.#flush();
    if (this.#frameCommands++ === 0) {
      this.#lastFrame++;
      real.setImmediate(() => this.#flush());
    }
    this.#frameBytes += length;
    // Protobuf messages merge when they are concatenated.
    const field = pb.CommandFrameSchema.field.commands.number;
    this.#frame.tag(field, WireType.LengthDelimited).uint32(length).raw(body).raw(rest);
  }

  #flush(): void {
    if (this.#frameCommands && !this.hasFailed) this.#stream.write(this.#frame.finish());
    this.#frame = new BinaryWriter();
    this.#frameCommands = this.#frameBytes = 0;
  }

  #receive(bytes: Uint8Array): void {
    let replies;
    try {
      const frame = this.#parts.decode(bytes);
      this.progress.observe(frame);
      replies = this.#parts.add(frame)?.replies ?? [];
    } catch {
      return this.#fail(Failure.unanswered(`${this.connection.address} has sent a malformed reply`));
    }
    if (replies.some(({ result }) => result.case !== "error")) this.#served = this.progress.heard;
    // Any other error shows the session nothing, and may come from a node whose clock is wrong.
    const trusted = replies.filter(({ result }) => result.case !== "error" || result.value.reason === "ID_BEHIND");
    this.#ids.observe(trusted.reduce((highest, { clock }) => (clock > highest ? clock : highest), 0n));
    for (const reply of replies) {
      const outcome = reply.result.case === "error" ? Failure.of(reply.result.value) : reply;
      this.#finish(reply.tag, reply.token)?.resolve(outcome);
    }
  }

  #finish(tag: bigint, token?: Uint8Array): Pending | undefined {
    const pending = this.#pending.get(tag);
    if (!pending) return undefined;
    this.#pending.delete(tag);
    const { session, slot } = pending;
    slot.commands--;
    if (session.slot === slot) {
      // The node has merged the slot's earlier tokens into this one.
      if (token?.length) session.token = token;
      if (!slot.commands) session.slot = undefined;
    }
    if (!slot.commands && slot.number) this.#freeSlots.push(slot.number);
    return pending;
  }

  #break(failure: Failure): void {
    // The error is about the stream, so the node may have executed any command on it. Only a login is checked
    // before the first one.
    const isLogin = ["UNAUTHENTICATED", "RATE_LIMITED"].includes(failure.reason) && this.progress.heard < this.opened;
    if (!isLogin) failure.mayHaveApplied = true;
    this.#fail(failure);
  }

  /** Ends the stream. The commands in flight get this failure. */
  #fail(failure: Failure): void {
    if (this.hasFailed) return;
    this.hasFailed = true;
    for (const tag of this.#pending.keys()) this.#finish(tag)?.resolve(failure);
    this.connection.close();
  }
}
