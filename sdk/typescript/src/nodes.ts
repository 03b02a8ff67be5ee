/** Chooses the home node of a client, and another one when that fails, or to spread the clients of a region. */

import { randomInt } from "node:crypto";

import { fromBinary } from "@bufbuild/protobuf";

import { serialize } from "./arguments.js";
import { Budget } from "./backoff.js";
import { Connection } from "./connection.js";
import { Detour, RETURN_MS, SEARCH_MS } from "./detour.js";
import { LatitudeError } from "./errors.js";
import { Failure } from "./failure.js";
import * as pb from "./generated/latitude/v1/latitude_pb.js";
import { Ids } from "./ids.js";
import { Link } from "./link.js";
import type { LockWaiter } from "./lock-waiter.js";
import { Pool } from "./pool.js";
import { GRACE_MS } from "./progress.js";
import type { Tracer } from "./trace.js";
import type { Url } from "./url.js";
import { now, onAbort, within } from "./wait.js";
import { Window } from "./window.js";

const IN_FLIGHT = 1024;
const HELLO_MS = 5000;
// How long a usable node waits for the reply of a better one.
const CHOICE_MS = 500;
// How long a greeting continues after the choice, if the region of its address is unknown.
const LEARN_MS = 2000;
// The most further connections of one search to silent addresses. Behind a balancer, each may reach another node.
const REDIALS_MAX = 9;
// A timer that is this late shows a busy event loop, which delays the handshakes too.
const BUSY_MS = 200;
// How much longer a node that was full attracts no client whose own node works.
const SHUN_MS = 600_000;
// The feature level of release 0.6.0.
const FEATURE_LEVEL_MIN = 9;
const FOREIGN = "it belongs to another cluster than the node that this client has used before";

interface Greeting<Hello = pb.HelloReply | Failure> {
  connection: Connection;
  hello: Hello;
  /** The time of the handshakes and the call. */
  elapsedMs: number;
  /** Whether a node has answered, even if it is unusable or has refused the login. */
  isAnswered: boolean;
}

type Candidate = Greeting<pb.HelloReply>;

/** HAZARD: a session needs the local writes of its last node, so it would be blocked at a node that is cut off. */
function reachEachOther(one: pb.HelloReply, other: pb.HelloReply): boolean {
  return one.reachableNeighbours.includes(other.node) && other.reachableNeighbours.includes(one.node);
}

/** The state that all handles of one client share. */
export class Nodes {
  readonly ids = new Ids();
  readonly budget = new Budget();
  readonly window: Window;
  readonly detour: Detour = new Detour(this);
  readonly pool = new Pool();
  /** The callers that wait for each lock. */
  readonly lockQueues = new Map<string, Set<LockWaiter>>();
  /** The addresses in this client's own random order. */
  readonly preferred: string[] = [];
  tracer: Tracer | undefined;
  /** Whether the last search has found only nodes of another cluster. */
  isForeign = false;
  readonly #closing = new AbortController();
  /** Aborts when the client is closed. */
  readonly closed: AbortSignal = this.#closing.signal;
  #link: Link | undefined;
  #cluster: pb.HelloReply | undefined;
  #search: Promise<Link | Failure> | undefined;
  #searched = 0;
  /** Whether the nodes did not reach each other at the last try to spread. */
  #wasCut = false;
  /** How long a search waits for silent addresses, which may only be distant. Undefined before the first one. */
  #helloMs: number | undefined;
  /** Until when each address counts as full. */
  readonly #fullUntil = new Map<string, number>();
  /** The region that each address has last reported. With it, a search need not wait for distant nodes. */
  readonly #regions = new Map<string, string>();

  constructor(
    readonly url: Url,
    maxInFlight: number | undefined,
    readonly timeoutMs = HELLO_MS,
  ) {
    this.window = new Window(maxInFlight ?? IN_FLIGHT);
    for (const seed of url.seeds) this.preferred.splice(randomInt(this.preferred.length + 1), 0, seed);
  }

  get clusterId(): string {
    return Buffer.from(this.#cluster!.clusterId).toString("hex");
  }

  sharesCluster(other: Nodes): boolean {
    return other === this || this.clusterId === other.clusterId;
  }

  usableLink(): Link | undefined {
    if (this.closed.aborted) throw new LatitudeError("CLIENT_CLOSED", "the client is closed");
    const link = this.#link;
    if (!link || link.hasFailed) return undefined;
    const mayImprove = !this.#isNear(link) || link.connection.address !== this.preferred[0];
    if (mayImprove && !this.#search && now() - this.#searched > RETURN_MS) void this.#review(link);
    return link;
  }

  /** Moves to the most preferred node of the same region, so that a restarted node gets its share of clients. */
  async spread(home: Link): Promise<void> {
    for (const address of this.preferred.slice(0, this.preferred.indexOf(home.connection.address))) {
      const wasFull = now() < (this.#fullUntil.get(address) ?? -Infinity) + SHUN_MS;
      if (wasFull || (this.#regions.get(address) ?? home.region) !== home.region) continue;
      const { hello: own } = await this.#greet(home.connection, HELLO_MS);
      if (own instanceof Failure || this.closed.aborted) return;
      if (!own.reachableNeighbours.length) return void (this.#wasCut = true);
      const connection = new Connection(this.url, address);
      const forget = onAbort(this.closed, () => connection.close());
      const { hello, elapsedMs } = await this.#greet(connection, HELLO_MS).finally(forget);
      if (hello instanceof Failure || hello.region !== home.region) {
        connection.close();
        continue;
      }
      // After a cut, the nodes get one period to exchange their local writes.
      const wasCut = this.#wasCut;
      this.#wasCut = !reachEachOther(own, hello);
      // A failure or a search may have come first.
      if (wasCut || this.#wasCut || home !== this.#link || home.hasFailed || this.#search) return connection.close();
      // Its calls finish there, and no late reply replaces a newer token.
      home.isDetour = true;
      this.#settle(connection, hello, elapsedMs);
      return home.leaveWhenIdle(this.closed);
    }
  }

  async connect(deadline: number, signal: AbortSignal | undefined): Promise<Link | Failure> {
    const found = this.usableLink() ?? (await within(this.#find(), deadline - now(), signal));
    return found ?? Failure.unsent(`no reply in time from ${this.url.seeds.join(", ")}`);
  }

  /** The failure of a call that has got no place in the window. */
  queueFailure(): Failure {
    // A short reconnection is not the cause of a long wait.
    return this.usableLink() || this.window.latencyMs > 0
      ? Failure.overloaded("the call has waited too long behind others of this client: make fewer calls at once")
      : Failure.unsent(`no reply in time from ${this.url.seeds.join(", ")}`);
  }

  /** Leaves a node that replies but cannot serve, unless the client has just come. */
  switchFrom(link: Link): void {
    if (this.url.seeds.length > 1) {
      if (now() - link.opened > SEARCH_MS) link.leave();
    } else if (link === this.#link && now() - this.#searched > SEARCH_MS) {
      // One address may be a balancer, or the only node. So the link stays until a new one works.
      void this.#find(true);
    }
  }

  /** Opens a link to another node than that of `home`. */
  async openDetour(home: Link, wasTried: (address: string) => boolean): Promise<Link | undefined> {
    const { seeds } = this.url;
    const others = seeds.length > 1 ? seeds.filter((seed) => seed !== home.connection.address) : seeds;
    const chosen = await this.#choose(others, wasTried, home.node);
    if (chosen instanceof Failure) return undefined;
    if (this.closed.aborted) return void chosen.connection.close();
    this.ids.observe(chosen.hello.clock);
    return new Link(chosen.connection, chosen.hello, this.ids, chosen.elapsedMs, true);
  }

  /** Leaves a node without room, but only once in a while, because all may be full. Returns whether it is left. */
  leaveFull(link: Link): boolean {
    const { address } = link.connection;
    if (this.url.seeds.length > 1 && !this.#isFull(address)) {
      this.#fullUntil.set(address, now() + RETURN_MS);
      link.leave();
    }
    return link.hasFailed;
  }

  close(): void {
    this.#closing.abort();
    this.#link?.leave();
    this.detour.leave();
  }

  #isFull(address: string): boolean {
    return now() < (this.#fullUntil.get(address) ?? 0);
  }

  #isNear(node: { region: string }): boolean {
    return !this.url.region || this.url.region === node.region;
  }

  /** Looks for a better node than one that works. Spreading is no search, so no call waits for a node that hangs. */
  async #review(link: Link): Promise<void> {
    this.#searched = now();
    if (this.#isNear(link) || (await this.#find()) === link) await this.spread(link);
  }

  /** All callers share one search, which goes on if they give up. */
  #find(isFaulty = false): Promise<Link | Failure> {
    return (this.#search ??= this.#replaceLink(isFaulty).finally(() => (this.#search = undefined)));
  }

  /** A link that works gives way only to the client's region, unless its node is faulty. */
  async #replaceLink(isFaulty: boolean): Promise<Link | Failure> {
    this.#searched = now();
    const old = this.#link;
    const chosen = await this.#choose(this.url.seeds, (address) => address === old?.connection.address);
    this.isForeign = chosen instanceof Failure && chosen.isForeign;
    const working = old?.hasFailed ? undefined : old;
    if (chosen instanceof Failure) return working ?? chosen;
    const { connection, hello } = chosen;
    if (this.closed.aborted || (working && !isFaulty && !this.#isNear(hello))) {
      connection.close();
      return working ?? Failure.unsent("the client is closed");
    }
    // Before the new link sends, so that no late reply replaces a newer token.
    old?.leave();
    return this.#settle(connection, hello, chosen.elapsedMs);
  }

  #settle(connection: Connection, hello: pb.HelloReply, elapsedMs: number): Link {
    this.#cluster = hello;
    this.detour.scopes.clear();
    this.ids.observe(hello.clock);
    return (this.#link = new Link(connection, hello, this.ids, elapsedMs));
  }

  /** Greets all seeds at once. Prefers an untried node, then one with room, the own region, an early reply. */
  async #choose(seeds: string[], wasTried: (address: string) => boolean, exceptNode?: number): Promise<Candidate | Failure> {
    if (this.closed.aborted) return Failure.unsent("the client is closed");
    const mayBeNear = (address: string) => this.#isNear({ region: this.#regions.get(address) ?? this.url.region });
    const rank = ({ address }: Connection) => (wasTried(address) ? 4 : 0) + (this.#isFull(address) ? 2 : 0) + (mayBeNear(address) ? 0 : 1);
    const [began, usualMs] = [now(), this.#helloMs ?? HELLO_MS];
    // The first search knows no distance, so it may use the whole timeout.
    const limitMs = this.#helloMs ?? Math.max(HELLO_MS, this.timeoutMs);
    const pauseMs = Math.min(Math.max(this.timeoutMs / (REDIALS_MAX + 1), 250), 1000);
    const connections: Connection[] = [];
    const greetings = new Map<Connection, Promise<Greeting>>();
    const dial = (address: string) => {
      const connection = new Connection(this.url, address);
      connections.push(connection);
      greetings.set(connection, this.#greet(connection, Math.ceil(began + limitMs - now()) + GRACE_MS));
      return connection;
    };
    // The first connection to each silent address. It stays open, because the address may only be distant.
    const unanswered = new Map(seeds.map((address) => [address, dial(address)]));
    const forget = onAbort(this.closed, () => connections.forEach((of) => of.close()));
    const failures: Failure[] = [];
    let best: Candidate | undefined;
    let [until, dialAt, redials] = [Infinity, now() + pauseMs, 0];
    const mayWin = (of: Connection) => !best || rank(of) < rank(best.connection);
    while (unanswered.values().some(mayWin)) {
      const willDial = !best && redials < REDIALS_MAX && dialAt < Math.min(until, began + limitMs);
      const next = await within(Promise.race(greetings.values()), (willDial ? dialAt : until) - now());
      if (!next) {
        if (!willDial || this.closed.aborted) break;
        // One at a time, because the cause of the silence may be overload.
        if (now() < dialAt + BUSY_MS) dial([...unanswered.keys()][redials++ % unanswered.size]!);
        dialAt = now() + pauseMs;
        continue;
      }
      const { connection, hello, isAnswered } = next;
      greetings.delete(connection);
      const first = unanswered.get(connection.address);
      // An overloaded node may refuse a later connection, and still answer the first.
      if (!first || (!isAnswered && connection !== first)) continue;
      unanswered.delete(connection.address);
      if (hello instanceof Failure) {
        failures.push(hello);
        // This node may soon be usable, and so deserves the next search.
        if (!best) until = began + usualMs + CHOICE_MS;
      } else if (hello.node !== exceptNode) {
        if (mayWin(connection)) best = { ...next, hello };
        until = Math.min(until, now() + CHOICE_MS);
      }
    }
    forget();
    if (best) this.#helloMs = Math.max(HELLO_MS, Math.ceil(2 * best.elapsedMs));
    else this.#helloMs = Math.max(usualMs, now() - began < usualMs ? 0 : Math.min(2 * usualMs, this.timeoutMs));
    for (const connection of connections.filter((of) => of !== best?.connection)) {
      const greeting = best && greetings.get(connection);
      if (greeting) void this.#learnRegion(connection, greeting);
      else connection.close();
    }
    const refusal = failures.find((of) => of.reason === "UNAUTHENTICATED");
    const unreachable = Failure.unsent(failures.map(({ message }) => message).join("; "));
    unreachable.isForeign = failures.filter(({ isForeign }) => isForeign).length === seeds.length;
    return best ?? refusal ?? unreachable;
  }

  /** Closes a connection that has lost. If its region is unknown, it first waits briefly for the reply. */
  async #learnRegion(connection: Connection, greeting: Promise<unknown>): Promise<void> {
    if (this.url.region && !this.#regions.has(connection.address)) await within(greeting, LEARN_MS, this.closed).catch(() => {});
    connection.close();
  }

  async #greet(connection: Connection, limitMs: number): Promise<Greeting> {
    const [began, request] = [now(), serialize(pb.HelloRequestSchema, { region: this.url.region })];
    const outcome = await connection.unary("Latitude/Hello", request, limitMs);
    const hello = outcome instanceof Failure ? Object.assign(outcome, { mayHaveApplied: false }) : this.#parse(connection.address, outcome);
    const isAnswered = !(outcome instanceof Failure) || outcome.reason === "UNAUTHENTICATED";
    return { connection, hello, elapsedMs: now() - began, isAnswered };
  }

  #parse(address: string, reply: Uint8Array): pb.HelloReply | Failure {
    try {
      const hello = fromBinary(pb.HelloReplySchema, reply);
      this.#regions.set(address, hello.region);
      const objection = this.#objection(hello);
      if (!objection) return hello;
      return Object.assign(Failure.unsent(`${address}: ${objection}`), { isForeign: objection === FOREIGN });
    } catch {
      return Failure.unsent(`${address} is not a Latitude node`);
    }
  }

  #objection(hello: pb.HelloReply): string | undefined {
    const known = this.#cluster ?? hello;
    if (hello.featureLevel < FEATURE_LEVEL_MIN) {
      return `it runs version ${hello.version}, but this SDK needs nodes of 0.6.0 or later: upgrade it`;
    }
    if (hello.notServing) return hello.notServing;
    if (!hello.clusterId.length) return "it belongs to no cluster yet: run `latitude init`";
    if (Buffer.compare(hello.clusterId, known.clusterId)) return FOREIGN;
    return hello.clusterIncarnation < known.clusterIncarnation ? "it has missed a recovery of the cluster" : undefined;
  }
}
