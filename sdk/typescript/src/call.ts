/** One command, from its first attempt to its result. */

import { fromBinary, type MessageInitShape } from "@bufbuild/protobuf";

import { serialize } from "./arguments.js";
import { Backoff, OVERLOAD_PAUSE_MS_MAX } from "./backoff.js";
import { EMPTY } from "./data.js";
import { SEARCH_MS } from "./detour.js";
import { cancelled, LatitudeError, sessionReset, UnknownOutcomeError } from "./errors.js";
import { Failure } from "./failure.js";
import * as pb from "./generated/latitude/v1/latitude_pb.js";
import { Level, type OperationId } from "./generated/latitude/v1/types_pb.js";
import type { Link, Sent } from "./link.js";
import type { Nodes } from "./nodes.js";
import { CHECK_MS, GRACE_MS, PATIENCE_MS } from "./progress.js";
import { Route, usesLog } from "./route.js";
import type { Session } from "./session.js";
import type { RequestSpan, Tracer } from "./trace.js";
import { now, sleep, within } from "./wait.js";
import { addressesOf } from "./written-keys.js";

const COMMAND_BYTES_MAX = 16 << 20;
const PATIENCE_MS_MAX = 300_000;
// The timeout of an attempt without an alternative. It is limited, because only errors reset a blocked session.
const SOLE_TIMEOUT_MS = 10_000;
// The timeout of an attempt that reads several ranges at one moment, which takes several round trips between regions.
// A commit with a span gets it too, because the leader may have to walk over many deletions.
const SNAPSHOT_TIMEOUT_MS = 4000;
// How long after its deadline a call waits for the node's reply with the cause.
const DEADLINE_GRACE_MS = 50;
// How long a client's own session may be blocked before it begins again.
const BLOCKED_MS_MAX = 30_000;
// The least time for merging the token of a detour. It suffices to replace a silent node.
const MERGE_TIMEOUT_MS = 3000;
const OF_THE_SESSION = ["REPLICA_BEHIND", "NOT_FOLDED", "TOKEN_FROM_FUTURE"];
export const OF_THE_TOKEN = ["TOKEN_FOREIGN", "TOKEN_INVALID"];
const READS = ["get", "getMany", "getPart", "scan", "query", "join"];
// These need no place in the window, and no token for a retry. A write may wait for a join while it has a place.
const URGENT = ["renewLock", "unlock", "join"];
// The client sends these on its own.
const UNTRACED = ["renewLock", "join"];

export type Command = Exclude<MessageInitShape<typeof pb.CommandSchema>, pb.Command> & {
  /** Whether the caller has named no level. It is not sent. */
  hasDefaultLevel?: boolean;
};

/** What a handle passes to its calls. */
export class Context {
  constructor(
    readonly nodes: Nodes,
    readonly session: Session,
    /** Its commands belong to one call, which began in this generation of the session. */
    readonly generation?: number,
    /** No caller sees the errors of its commands, so they continue in a new session. */
    readonly isBackground = false,
  ) {}

  /** The context for all commands of a call that begins now. They fail after a reset of the session. */
  pinned(): Context {
    return this.generation === undefined ? new Context(this.nodes, this.session, this.session.reported) : this;
  }

  inBackground(): Context {
    return new Context(this.nodes, this.session, this.session.generation, true);
  }

  execute(command: Command, deadline: number, signal?: AbortSignal): Promise<pb.Reply> {
    const { tracer } = this.nodes;
    if (tracer && !UNTRACED.includes(command.operation?.case ?? "")) return this.#executeTraced(tracer, command, deadline, signal);
    return new Call(this.pinned(), command, deadline, signal).result();
  }

  #executeTraced(tracer: Tracer, command: Command, deadline: number, signal?: AbortSignal): Promise<pb.Reply> {
    return tracer.request(command.operation?.case ?? "", command.keyspace ?? "", command.level, async (span) => {
      const traced = { ...command, traceparent: command.traceparent || span.traceparent, reportStages: span.isRecording };
      const reply = await new Call(this.pinned(), traced, deadline, signal, span).result();
      span.onReceipt(reply.receipt);
      return reply;
    });
  }

  /** Merges tokens into the session. It also gives the client a clock above the session's. */
  async join(tokens: Uint8Array[], deadline: number, signal?: AbortSignal): Promise<void> {
    const epoch = this.nodes.ids.epoch();
    await this.execute({ operation: { case: "join", value: { tokens } } }, deadline, signal);
    this.session.epoch = this.nodes.ids.confirmedEpoch = epoch;
  }

  /** Adds the token of a reply from the detour to the session. `sent` is that of its command. */
  async adopt(token: Uint8Array, sent: Uint8Array, deadline: number, signal?: AbortSignal): Promise<void> {
    const { session } = this;
    if (!token.length || !Buffer.compare(token, sent)) return;
    if (!session.slot && !Buffer.compare(session.token, sent)) {
      // No other reply has changed the token, and none from the home node can overwrite it.
      session.token = token;
      return;
    }
    await this.join([token], deadline, signal);
  }
}

function mayTakeLong({ operation, level, moment }: Command): boolean {
  if (moment || operation?.case === "deletePrefix") return true;
  if (operation?.case === "commit") {
    return Boolean(operation.value.conditions?.some(({ condition }) => condition?.expected?.case === "span"));
  }
  const scan = operation?.case === "query" ? operation.value.scan : operation?.case === "scan" && operation.value;
  return Boolean(scan && (scan.snapshot || (scan.fullPage && (!level || level === Level.STRICT))));
}

/** Retries a command until the deadline. A write keeps its id, so it is applied at most once. */
class Call {
  /** Encoded once, so that a caller who reuses a buffer cannot change a retry. */
  readonly #body: Uint8Array;
  readonly #isWrite: boolean;
  readonly #isUrgent: boolean;
  readonly #isRenewal: boolean;
  readonly #acceptsWeaker: boolean;
  readonly #backoff: Backoff;
  readonly #joinsTokens: boolean;
  readonly #keyspace: string | undefined;
  readonly #weaker: Level[];
  readonly #levelIfLogNeeded: Level;
  readonly #mayTakeLong: boolean;
  #route: Route;
  /** Whether the last attempt has used the detour. */
  #isAway = false;
  #level: Level;
  #id: OperationId | undefined;
  #patienceMs = PATIENCE_MS;
  /** Since when nodes have failed to serve the command. Queueing and uploading do not count. */
  #began = now();
  #hasPlace = false;
  #isUnknown = false;
  #expiredBirths = 0;
  #futureBirths = 0;
  /** Whether the last attempt has offered to replace its id. */
  #idReplaceable = false;
  /** The last node that has answered ID_BEHIND. The birth is above its clock. */
  #overtakenNode: number | undefined;
  /** The session's token at the last attempt. */
  #token = EMPTY;
  #generation: number;
  /** The link that has replied to the last attempt, or has failed during it. */
  #link: Link | undefined;

  constructor(
    readonly context: Context,
    command: Command,
    readonly deadline: number,
    readonly signal: AbortSignal | undefined,
    readonly span?: RequestSpan,
  ) {
    const { operation, accept = [], level = Level.UNSPECIFIED } = command;
    this.#isWrite = !READS.includes(operation?.case ?? "");
    this.#isUrgent = URGENT.includes(operation?.case ?? "");
    this.#isRenewal = operation?.case === "renewLock";
    this.#acceptsWeaker = accept.length > 0;
    this.#levelIfLogNeeded = command.hasDefaultLevel ? Level.STRICT : level;
    this.#backoff = new Backoff(context.nodes.budget, deadline, signal);
    this.#joinsTokens = operation?.case === "join" && Boolean(operation.value.tokens?.length);
    this.#keyspace = command.keyspace;
    this.#generation = context.generation ?? 0;
    this.#mayTakeLong = mayTakeLong(command);
    this.#route = new Route(context, command);
    this.#level = level;
    // A write needs a new id at a weaker level, so the client falls back, and not the node.
    this.#weaker = this.#isWrite ? [...accept] : [];
    this.#body = serialize(pb.CommandSchema, this.#weaker.length ? { ...command, accept: [] } : command);
    if (this.#body.length > COMMAND_BYTES_MAX) {
      throw new LatitudeError("VALUE_TOO_LARGE", "the request has more than 16 MiB: split it");
    }
  }

  async result(): Promise<pb.Reply> {
    const { nodes, session } = this.context;
    let last: Failure | undefined;
    try {
      for (;;) {
        this.#checkSession();
        if (!this.#tryEnterWindow() && !(await this.#enterWindow())) throw (last ?? nodes.queueFailure()).toError();
        const outcome = await this.#attempt();
        if (!(outcome instanceof Failure) && session.generation !== this.#generation) {
          // Its token would block the new session too.
          this.#isUnknown = this.#isWrite;
          continue;
        }
        if (!(outcome instanceof Failure)) {
          this.#backoff.succeed();
          // A join does not wait for the session.
          if (session.blocked && session.blocked.scope === this.#scope && outcome.result.case !== "join") {
            session.blocked = undefined;
          }
          if (this.#link?.isDetour) await this.#finishDetour(outcome);
          return outcome;
        }
        this.#isUnknown ||= this.#isWrite && outcome.mayHaveApplied;
        if (outcome.reason === "CONFLICT" && !outcome.mayHaveApplied) {
          // No attempt of an aborted transaction takes effect. The retry needs a new id, and no other node.
          this.#endId();
          [this.#isUnknown, this.#began, last] = [false, now(), undefined];
        }
        const isRenewed = this.#resetsSession(outcome) || this.#fallsBack(outcome) || this.#goesToLog(outcome);
        if (isRenewed || this.#repairsId(outcome)) {
          // The errors of an earlier session, level or id do not describe the next attempts.
          last = undefined;
          continue;
        }
        // The last attempt is short, so an earlier one tells more.
        if (!last || (now() < this.deadline - 100 && !last.explains(outcome))) last = outcome;
        // A conflict advises a new id, which could apply the transaction twice.
        if (this.#isUnknown && last.reason === "CONFLICT") last = Failure.late("the commit has no result before the timeout");
        if (this.#leavesFullNode(outcome)) continue;
        if (!outcome.isTemporary) throw outcome.toError();
        if (!(await this.#prepareRetry(outcome))) throw last.toError();
      }
    } catch (error) {
      throw this.#isUnknown && error instanceof LatitudeError ? new UnknownOutcomeError(error) : error;
    } finally {
      this.#endId();
      this.#leaveWindow();
      this.#recordWrite();
    }
  }

  /**
   * Records a write for the session's running transactions, whatever the outcome. An error or a cancellation may hide an
   * applied write, and a failed condition shows the caller a state that a moment may lack.
   */
  #recordWrite(): void {
    const { records } = this.context.session;
    if (!this.#isWrite || !records.size) return;
    // The caller may have reused the buffers of its keys.
    const write = fromBinary(pb.CommandSchema, this.#body);
    const addresses = addressesOf(write);
    for (const record of records) record.add(addresses, write.operation.case === "deletePrefix");
  }

  async #finishDetour(reply: pb.Reply): Promise<void> {
    this.#route.remember(reply);
    const deadline = Math.max(this.deadline, reply.result.case === "join" ? 0 : now() + MERGE_TIMEOUT_MS);
    // The call fails if its session would not cover it.
    this.#isUnknown = this.#isWrite;
    await this.context.adopt(reply.token, this.#token, deadline, this.signal);
  }

  #tryEnterWindow(): boolean {
    return this.#isUrgent || (this.#hasPlace ||= this.context.nodes.window.tryEnter(this.#body.length));
  }

  async #enterWindow(): Promise<boolean> {
    const queued = now();
    this.#hasPlace = await this.context.nodes.window.enter(this.#body.length, this.deadline, this.signal);
    this.#began += now() - queued;
    return this.#hasPlace;
  }

  #leaveWindow(): void {
    if (this.#hasPlace) this.context.nodes.window.leave(this.#body.length);
    this.#hasPlace = false;
  }

  async #attempt(): Promise<pb.Reply | Failure> {
    const { context, deadline, signal } = this;
    const { nodes, session } = context;
    this.#link = undefined;
    const home = nodes.usableLink() ?? (await nodes.connect(deadline, signal));
    if (home instanceof Failure) return home;
    const link = this.#route.wantsDetour ? await this.#route.connect(home, deadline, signal) : home;
    if (this.#isAway !== link.isDetour) [this.#isAway, this.#began] = [link.isDetour, now()];
    if (this.#isWrite && !this.#id) {
      while (session.epoch !== nodes.ids.epoch()) await context.join([], deadline, signal);
      this.#id = nodes.ids.begin();
    }
    if (signal?.aborted) throw cancelled(signal);
    this.#checkSession();
    const started = now();
    this.#patienceMs = Math.max(this.#patienceMs, link.patienceMs);
    const timeoutMs = Math.max(Math.floor(Math.min(this.#timeoutMs(), deadline - started)), 1);
    this.#token = session.token;
    const mayBeLocal = this.#isWrite && !usesLog(this.#level);
    const idReplaceable = (this.#idReplaceable = mayBeLocal && !this.#isUnknown && link.node !== this.#overtakenNode);
    const attempt = { body: this.#body, id: this.#id, idReplaceable, level: this.#level, timeoutMs, isAlone: this.#isRenewal };
    this.span?.onAttempt(link, this.#level);
    const sent = link.send(attempt, session);
    if (sent instanceof Failure) return sent;
    try {
      const outcome = await this.#outcome(link, sent, started, timeoutMs);
      if (outcome) {
        if (!(outcome instanceof Failure)) {
          nodes.window.observe(now() - started);
          link.roundTripMs = Math.min(link.roundTripMs, now() - started);
        }
        this.#link = link;
        return outcome;
      }
    } catch (error) {
      this.#isUnknown ||= this.#isWrite;
      void this.#abandon(link, sent);
      throw error;
    }
    void this.#abandon(link, sent);
    const failure = link.timedOut(started, this.#patienceMs);
    if (now() < deadline) {
      this.#route.divert(link, failure);
      this.#patienceMs = Math.min(2 * this.#patienceMs, PATIENCE_MS_MAX);
    }
    return failure;
  }

  /** The time that the node gets. A slow node gets more, so that it does not drop work that would come again. */
  #timeoutMs(): number {
    const { url, window } = this.context.nodes;
    if (this.#isUrgent || this.#acceptsWeaker) return this.#patienceMs;
    if (url.seeds.length === 1) return Math.max(this.#patienceMs, SOLE_TIMEOUT_MS);
    const allowanceMs = Math.max(window.allowanceMs, this.#mayTakeLong ? SNAPSHOT_TIMEOUT_MS : 0);
    return Math.max(this.#patienceMs, Math.min(allowanceMs, (this.deadline - now()) / 2));
  }

  /** Undefined at the deadline. It gives up earlier only if the command is stuck, and another node can take it. */
  async #outcome(link: Link, sent: Sent, started: number, timeoutMs: number): Promise<pb.Reply | Failure | undefined> {
    const { progress } = link;
    const end = this.deadline + DEADLINE_GRACE_MS;
    for (let uploading = started, due = end; ; ) {
      const outcome = await within(sent.outcome, Math.min(CHECK_MS, due - now()), this.signal);
      if (outcome) return outcome;
      if (progress.hasUnread(sent.frame) && progress.heard > uploading) {
        uploading = progress.transferred = now();
        this.#began = progress.heard;
      }
      const silentAt = Math.max(started, progress.heard) + this.#patienceMs + GRACE_MS;
      // The node has read the command before the next check. Its reply may be behind other replies.
      const stuckAt = Math.max(uploading, progress.replied) + CHECK_MS + timeoutMs;
      due = Math.min(silentAt, end);
      if (now() >= silentAt) link.leaveSilent();
      else if (now() >= end) return undefined;
      else if (now() < stuckAt) due = Math.min(due, stuckAt);
      else if (this.context.nodes.url.seeds.length > 1 && !this.#sparesTransfer(link)) {
        const hasAlternative = link.isDetour || this.context.nodes.detour.usableLink(link);
        if (hasAlternative && (this.#isUrgent || this.#backoff.tryPay())) return undefined;
        due = Math.min(due, now() + SEARCH_MS);
      }
    }
  }

  /** Keeps the place while the bytes occupy the link. Otherwise expired commands would pile up before a slow link. */
  async #abandon(link: Link, { tag, frame }: Sent): Promise<void> {
    link.abandon(tag);
    if (!this.#hasPlace) return;
    this.#hasPlace = false;
    while (link.isAlive && link.progress.hasUnread(frame)) await sleep(100);
    this.context.nodes.window.leave(this.#body.length);
  }

  /** Waits until the next attempt is due. Returns whether there is time for it. */
  async #prepareRetry(failure: Failure): Promise<boolean> {
    const { reason, isOverload, retryAfterMs } = failure;
    const link = this.#link;
    if (isOverload && !this.#isUrgent) {
      if (link?.servesNothing && now() - this.#began > this.#patienceMs) this.#route.divert(link, failure);
      // The call keeps its place, or the whole queue would run into the same refusal.
      return (await this.#backoff.wait(retryAfterMs, OVERLOAD_PAUSE_MS_MAX)) && (!link || this.#backoff.pay());
    }
    // Calls for an unavailable range must not keep the others out.
    this.#leaveWindow();
    if (link && reason !== "RATE_LIMITED" && !(await this.#judgeNode(link, failure))) return false;
    return this.#backoff.wait(retryAfterMs);
  }

  /**
   * Moves the call if another node may serve it sooner, and the whole client if the node is faulty. Returns false if
   * the budget allows no retry in time.
   */
  async #judgeNode(link: Link, failure: Failure): Promise<boolean> {
    const { isOfTheNode, isOfTheReplica } = failure;
    if (isOfTheReplica || (link.isDetour && (isOfTheNode || link.hasFailed))) this.#route.divert(link, failure);
    else if (isOfTheNode) this.context.nodes.switchFrom(link);
    if (now() - Math.max(this.#began, link.opened) <= 0.7 * this.#patienceMs) return true;
    // This node may be cut off from the others, or the command may need more time.
    if (link.isAlive && !this.#isUrgent && !(await this.#backoff.pay())) return false;
    if (!this.#sparesTransfer(link) && !isOfTheNode) this.#route.divert(link, failure);
    this.#patienceMs = Math.min(2 * this.#patienceMs, PATIENCE_MS_MAX);
    return true;
  }

  /** Leaving would restart a long transfer. Transfers may never cease, so a call stays only for its first timeout. */
  #sparesTransfer(link: Link): boolean {
    return this.#patienceMs < 2 * link.patienceMs && now() - link.progress.transferred < PATIENCE_MS;
  }

  get #scope(): string {
    return `${this.#level} ${this.#keyspace}`;
  }

  #checkSession(): void {
    const { session, isBackground } = this.context;
    if (isBackground) this.#generation = session.generation;
    if (this.#generation === session.generation) return;
    session.reported = session.generation;
    throw sessionReset();
  }

  /** Gives up the client's own session if no node can serve it. Returns whether the attempt's token is old. */
  #resetsSession({ reason }: Failure): boolean {
    const { session } = this.context;
    if (this.#generation !== session.generation) return true;
    if (!session.resets || !this.#token.length) return false;
    if (OF_THE_SESSION.includes(reason)) {
      // Failures that are far apart do not add up.
      if (!session.blocked || now() - session.blocked.until > BLOCKED_MS_MAX) {
        session.blocked = { scope: this.#scope, since: now(), until: now() };
      }
      session.blocked.until = now();
      if (now() - session.blocked.since < BLOCKED_MS_MAX) return false;
    } else if (!OF_THE_TOKEN.includes(reason) || this.#joinsTokens) {
      return false;
    }
    if (Buffer.compare(session.token, this.#token)) return now() < this.deadline;
    session.reset(OF_THE_SESSION.includes(reason));
    return true;
  }

  /** Keeps the fault of an id from later writes. Returns whether to retry at once. */
  #repairsId({ reason }: Failure): boolean {
    const { ids, url } = this.context.nodes;
    // This process has not retired the id, so another one shares the client id.
    if (reason === "ID_REUSED" || reason === "ID_RETIRED") ids.replaceClient();
    // The birth may come from this node's clock.
    if (reason === "CLOCK_UNSYNCED" && !this.#isUnknown) this.#endId();
    if (reason === "ID_BEHIND" && this.#idReplaceable && !this.#isUnknown) {
      this.#overtakenNode = this.#link?.node;
      this.#endId();
      return true;
    }
    if (reason === "ID_EXPIRED") {
      ids.expireClock();
      this.#endId();
      // An unknown outcome counts even in the first reply: the node may have forwarded the write twice.
      return !this.#isUnknown && ++this.#expiredBirths === 1;
    }
    if (reason !== "ID_FROM_FUTURE" || !this.#id) return false;
    if (++this.#futureBirths === 1 && url.seeds.length > 1) {
      // This node's clock may be behind, so a second node decides.
      this.#link?.leave();
      return true;
    }
    ids.discardClock(this.#id);
    this.#endId();
    return !this.#isUnknown && this.#futureBirths <= 2;
  }

  #leavesFullNode({ lacksRoom }: Failure): boolean {
    // Every node forwards a log write to the same leader.
    if (!this.#link || usesLog(this.#level)) return false;
    return lacksRoom && this.context.nodes.leaveFull(this.#link);
  }

  #fallsBack({ lacksQuorum }: Failure): boolean {
    const level = !this.#isUnknown && lacksQuorum ? this.#weaker.shift() : undefined;
    if (level === undefined) return false;
    this.#changeLevel(level);
    return true;
  }

  /** Only the node knows that the type needs the log, as for the delete of a counter. */
  #goesToLog({ reason }: Failure): boolean {
    if (reason !== "LEVEL_NOT_FOR_CONDITION" || this.#level === this.#levelIfLogNeeded) return false;
    if (this.#isUnknown || usesLog(this.#level)) return false;
    this.#weaker.length = 0;
    this.#changeLevel(this.#levelIfLogNeeded);
    return true;
  }

  #changeLevel(level: Level): void {
    this.#endId();
    this.#level = level;
    this.#route = new Route(this.context, { ...this.#route.command, level, accept: this.#weaker });
  }

  #endId(): void {
    if (this.#id) this.context.nodes.ids.end(this.#id);
    this.#id = undefined;
  }
}
