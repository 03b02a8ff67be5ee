/** One command, from its first attempt to its result. */

import type { MessageInitShape } from "@bufbuild/protobuf";

import { serialize } from "./arguments.js";
import { EMPTY } from "./data.js";
import { cancelled, LatitudeError, UnknownOutcomeError } from "./errors.js";
import { Failure } from "./failure.js";
import * as pb from "./generated/latitude/v1/latitude_pb.js";
import { Level, type OperationId } from "./generated/latitude/v1/types_pb.js";
import type { Link } from "./link.js";
import type { Nodes } from "./nodes.js";
import type { Session } from "./session.js";
import { now, sleep, within } from "./wait.js";

const COMMAND_BYTES_MAX = 16 << 20;
// The first attempt gets this long, and each one that runs out of time doubles it.
const PATIENCE_MS = 1000;
const PATIENCE_MS_MAX = 300_000;
// How long a client's own session may be blocked before it begins again.
const BLOCKED_MS_MAX = 30_000;
// Another node may serve these at once.
const OF_THE_NODE = [
  "SHUTTING_DOWN",
  "REPLICA_BEHIND",
  "CLOCK_UNSYNCED",
  "TOKEN_FROM_FUTURE",
  "NOT_ORIGIN",
  "REPLICA_QUARANTINED",
];
const OF_THE_SESSION = ["REPLICA_BEHIND", "NOT_FOLDED", "TOKEN_FROM_FUTURE"];
const NO_ROOM = ["DISK_FULL", "UNFOLDED_QUOTA"];
export const OF_THE_TOKEN = ["TOKEN_FOREIGN", "TOKEN_INVALID"];
const READS = ["get", "getMany", "scan", "query", "join"];

export type Command = Exclude<MessageInitShape<typeof pb.CommandSchema>, pb.Command>;

/** What a handle passes to its calls. */
export class Context {
  constructor(
    readonly nodes: Nodes,
    readonly session: Session,
  ) {}

  execute(command: Command, deadline: number, signal?: AbortSignal): Promise<pb.Reply> {
    return new Call(this, command, deadline, signal).result();
  }

  /** Merges tokens into the session. It also gives the client a clock above the session's. */
  async join(tokens: Uint8Array[], deadline: number, signal?: AbortSignal): Promise<void> {
    const epoch = this.nodes.ids.epoch();
    await this.execute({ operation: { case: "join", value: { tokens } } }, deadline, signal);
    this.session.epoch = this.nodes.ids.confirmedEpoch = epoch;
  }
}

/** Retries a command until the deadline. A write keeps its id, so it is applied at most once. */
class Call {
  /** Encoded once, so that a caller who reuses a buffer cannot change a retry. */
  readonly #body: Uint8Array;
  readonly #isWrite: boolean;
  readonly #joinsTokens: boolean;
  readonly #keyspace: string | undefined;
  readonly #weaker: Level[];
  #level: Level;
  #id: OperationId | undefined;
  #patienceMs = PATIENCE_MS;
  #isUnknown = false;
  #expiredBirths = 0;
  #futureBirths = 0;
  /** The token of the last attempt. */
  #token = EMPTY;
  /** The link that has replied to the last attempt, or has failed during it. */
  #link: Link | undefined;

  constructor(
    readonly context: Context,
    command: Command,
    readonly deadline: number,
    readonly signal: AbortSignal | undefined,
  ) {
    const { operation, accept = [], level = Level.UNSPECIFIED } = command;
    this.#isWrite = !READS.includes(operation?.case ?? "");
    this.#joinsTokens = operation?.case === "join" && Boolean(operation.value.tokens?.length);
    this.#keyspace = command.keyspace;
    this.#level = level;
    // A write needs a new id at a weaker level, so the client falls back, and not the node.
    this.#weaker = this.#isWrite ? [...accept] : [];
    this.#body = serialize(pb.CommandSchema, this.#weaker.length ? { ...command, accept: [] } : command);
    if (this.#body.length > COMMAND_BYTES_MAX) {
      throw new LatitudeError("VALUE_TOO_LARGE", "the request has more than 16 MiB: split it");
    }
  }

  async result(): Promise<pb.Reply> {
    const began = now();
    let pauseMs = 10;
    let last: Failure | undefined;
    try {
      for (;;) {
        const outcome = await this.#attempt();
        if (!(outcome instanceof Failure)) {
          const { session } = this.context;
          // A join does not wait for the session.
          if (session.blocked && session.blocked.scope === this.#scope && outcome.result.case !== "join") {
            session.blocked = undefined;
          }
          return outcome;
        }
        this.#isUnknown ||= this.#isWrite && outcome.mayHaveApplied;
        // The last attempt is short, so an earlier one tells more.
        // So does a full node's error, if no other node can replace it.
        const followsFromLast = last && NO_ROOM.includes(last.reason) && OF_THE_NODE.includes(outcome.reason);
        if (!last || (now() < this.deadline - 100 && !followsFromLast)) last = outcome;
        if (this.#resetsSession(outcome) || this.#fallsBack(outcome)) continue;
        if (this.#repairsId(outcome) || this.#leavesFullNode(outcome)) continue;
        if (!outcome.isTemporary) throw outcome.toError();
        this.#judgeNode(outcome, began);
        const waitMs = Math.max(outcome.retryAfterMs, pauseMs) * (1 + Math.random() / 2);
        pauseMs = Math.min(2 * pauseMs, 250);
        if (now() + waitMs >= this.deadline) throw last.toError();
        await sleep(waitMs, this.signal);
      }
    } catch (error) {
      throw this.#isUnknown && error instanceof LatitudeError ? new UnknownOutcomeError(error) : error;
    } finally {
      this.#endId();
    }
  }

  async #attempt(): Promise<pb.Reply | Failure> {
    const { context, deadline, signal } = this;
    const { nodes, session } = context;
    this.#link = undefined;
    const link = nodes.usableLink() ?? (await nodes.connect(deadline, signal));
    if (link instanceof Failure) return link;
    if (this.#isWrite && !this.#id) {
      while (session.epoch !== nodes.ids.epoch()) await context.join([], deadline, signal);
      this.#id = nodes.ids.begin();
    }
    if (signal?.aborted) throw cancelled(signal);
    const started = now();
    const timeoutMs = Math.max(Math.floor(Math.min(this.#patienceMs, deadline - started)), 1);
    this.#token = session.token;
    const sent = link.send({ body: this.#body, id: this.#id, level: this.#level, timeoutMs }, session);
    if (sent instanceof Failure) return sent;
    try {
      // The node replies with the cause shortly before the attempt's own timeout.
      const outcome = await within(sent.outcome, Math.min(this.#patienceMs + 250, deadline + 50 - started), signal);
      if (outcome) {
        this.#link = link;
        return outcome;
      }
    } catch (error) {
      this.#isUnknown ||= this.#isWrite;
      link.abandon(sent.tag);
      throw error;
    }
    link.abandon(sent.tag);
    const silence = link.timedOut(started, this.#patienceMs);
    this.#patienceMs = Math.min(2 * this.#patienceMs, PATIENCE_MS_MAX);
    return silence;
  }

  #judgeNode({ reason }: Failure, began: number): void {
    if (!this.#link || reason === "RATE_LIMITED") return;
    // This node may be cut off from the others, or the command may need more time.
    const isStuck = now() - Math.max(began, this.#link.opened) > 0.7 * this.#patienceMs;
    if (isStuck) this.#patienceMs = Math.min(2 * this.#patienceMs, PATIENCE_MS_MAX);
    if (isStuck || OF_THE_NODE.includes(reason)) this.context.nodes.switchFrom(this.#link);
  }

  get #scope(): string {
    return `${this.#level} ${this.#keyspace}`;
  }

  #resetsSession({ reason }: Failure): boolean {
    const { session } = this.context;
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
    if (Buffer.compare(session.token, this.#token) === 0) session.reset();
    return now() < this.deadline;
  }

  /** Keeps the fault of an id from later writes. Returns whether to retry at once. */
  #repairsId({ reason }: Failure): boolean {
    const { ids, url } = this.context.nodes;
    // This process has not retired the id, so another one shares the client id.
    if (reason === "ID_REUSED" || reason === "ID_RETIRED") ids.replaceClient();
    // The birth may come from this node's clock.
    if (reason === "CLOCK_UNSYNCED" && !this.#isUnknown) this.#endId();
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

  #leavesFullNode({ reason }: Failure): boolean {
    // Every node forwards a log write to the same leader.
    if (!this.#link || this.#level === Level.STRICT || this.#level === Level.SEQUENTIAL) return false;
    return NO_ROOM.includes(reason) && this.context.nodes.leaveFull(this.#link);
  }

  #fallsBack({ reason }: Failure): boolean {
    const level = !this.#isUnknown && ["NO_QUORUM", "NO_LEADER"].includes(reason) ? this.#weaker.shift() : undefined;
    if (level === undefined) return false;
    this.#endId();
    this.#level = level;
    return true;
  }

  #endId(): void {
    if (this.#id) this.context.nodes.ids.end(this.#id);
    this.#id = undefined;
  }
}
