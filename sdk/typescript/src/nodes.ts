/** Chooses the home node of a client, and another one only when that fails. */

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
// The feature level of release 0.6.0.
const FEATURE_LEVEL_MIN = 9;
const FOREIGN = "it belongs to another cluster than the node that this client has used before";

interface Candidate {
  connection: Connection;
  hello: pb.HelloReply;
  /** The time of the handshakes and the call. */
  elapsedMs: number;
}

/** The state that all handles of one client share. */
export class Nodes {
  readonly ids = new Ids();
  readonly budget = new Budget();
  readonly window: Window;
  readonly detour: Detour = new Detour(this);
  readonly pool = new Pool();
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
  }

  sharesCluster(other: Nodes): boolean {
    return other === this || !Buffer.compare(this.#cluster!.clusterId, other.#cluster!.clusterId);
  }

  usableLink(): Link | undefined {
    if (this.closed.aborted) throw new LatitudeError("CLIENT_CLOSED", "the client is closed");
    const link = this.#link;
    if (!link || link.hasFailed) return undefined;
    if (!this.#isNear(link) && now() - this.#searched > RETURN_MS) void this.#find();
    return link;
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
    this.#cluster = hello;
    this.detour.scopes.clear();
    this.ids.observe(hello.clock);
    return (this.#link = new Link(connection, hello, this.ids, chosen.elapsedMs));
  }

  /** Greets all seeds at once. Prefers an untried node, then one with room, the own region, an early reply. */
  async #choose(seeds: string[], wasTried: (address: string) => boolean, exceptNode?: number): Promise<Candidate | Failure> {
    if (this.closed.aborted) return Failure.unsent("the client is closed");
    const mayBeNear = (address: string) => this.#isNear({ region: this.#regions.get(address) ?? this.url.region });
    const rank = ({ address }: Connection) => (wasTried(address) ? 4 : 0) + (this.#isFull(address) ? 2 : 0) + (mayBeNear(address) ? 0 : 1);
    const [began, usualMs] = [now(), this.#helloMs ?? HELLO_MS];
    // The first search knows no distance, so it may use the whole timeout.
    const limitMs = this.#helloMs ?? Math.max(HELLO_MS, this.timeoutMs);
    const connections = seeds.map((address) => new Connection(this.url, address));
    const greetings = new Map(connections.map((of) => [of, this.#greet(of, limitMs + GRACE_MS).then((hello) => ({ of, hello }))]));
    const forget = onAbort(this.closed, () => connections.forEach((of) => of.close()));
    const failures: Failure[] = [];
    let best: Candidate | undefined;
    let until = Infinity;
    const mayWin = (of: Connection) => !best || rank(of) < rank(best.connection);
    while ([...greetings.keys()].some(mayWin)) {
      const next = await within(Promise.race(greetings.values()), until - now());
      if (!next) break;
      const { of: connection, hello } = next;
      greetings.delete(connection);
      if (hello instanceof Failure) {
        failures.push(hello);
        // This node may soon be usable, and so deserves the next search.
        if (!best) until = began + usualMs + CHOICE_MS;
      } else if (hello.node !== exceptNode) {
        if (mayWin(connection)) best = { connection, hello, elapsedMs: now() - began };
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

  async #greet(connection: Connection, limitMs: number): Promise<pb.HelloReply | Failure> {
    const request = serialize(pb.HelloRequestSchema, { region: this.url.region });
    const outcome = await connection.unary("Latitude/Hello", request, limitMs);
    if (outcome instanceof Failure) return Object.assign(outcome, { mayHaveApplied: false });
    try {
      const hello = fromBinary(pb.HelloReplySchema, outcome);
      this.#regions.set(connection.address, hello.region);
      const objection = this.#objection(hello);
      if (!objection) return hello;
      return Object.assign(Failure.unsent(`${connection.address}: ${objection}`), { isForeign: objection === FOREIGN });
    } catch {
      return Failure.unsent(`${connection.address} is not a Latitude node`);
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
