/** Chooses the node that a client talks to, and another one when that fails. */

import { fromBinary } from "@bufbuild/protobuf";

import { serialize } from "./arguments.js";
import { Budget } from "./backoff.js";
import { Connection } from "./connection.js";
import { LatitudeError } from "./errors.js";
import { Failure } from "./failure.js";
import * as pb from "./generated/latitude/v1/latitude_pb.js";
import { Ids } from "./ids.js";
import { Link } from "./link.js";
import type { Url } from "./url.js";
import { now, onAbort, within } from "./wait.js";
import { Window } from "./window.js";

const IN_FLIGHT = 1024;
const HELLO_MS = 5000;
// How long a usable node waits for the reply of a better one.
const CHOICE_MS = 500;
// How often a client that uses another region tries its own again.
const RETURN_MS = 30_000;
// A client stays with a node for at least this long.
const STAY_MS = 100;

interface Candidate {
  connection: Connection;
  hello: pb.HelloReply;
}

/** The state that all handles of one client share. */
export class Nodes {
  readonly ids = new Ids();
  readonly budget = new Budget();
  readonly window: Window;
  readonly #closing = new AbortController();
  /** Aborts when the client is closed. */
  readonly closed: AbortSignal = this.#closing.signal;
  #link: Link | undefined;
  #cluster: pb.HelloReply | undefined;
  #search: Promise<Link | Failure> | undefined;
  #searched = 0;
  /** Until when each address counts as full. */
  readonly #fullUntil = new Map<string, number>();

  constructor(
    readonly url: Url,
    maxInFlight: number | undefined,
  ) {
    this.window = new Window(maxInFlight ?? IN_FLIGHT);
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

  /** Leaves a node that replies but cannot serve, unless there is no other or the client has just come. */
  switchFrom(link: Link): void {
    if (this.url.seeds.length > 1 && now() - link.opened > STAY_MS) link.leave();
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
  }

  #isFull(address: string): boolean {
    return now() < (this.#fullUntil.get(address) ?? 0);
  }

  #isNear(node: { region: string }): boolean {
    return !this.url.region || this.url.region === node.region;
  }

  /** All callers share one search, which goes on if they give up. */
  #find(): Promise<Link | Failure> {
    return (this.#search ??= this.#replaceLink().finally(() => (this.#search = undefined)));
  }

  async #replaceLink(): Promise<Link | Failure> {
    this.#searched = now();
    const old = this.#link;
    const chosen = await this.#choose(old?.connection.address);
    const working = old?.hasFailed ? undefined : old;
    if (chosen instanceof Failure) return working ?? chosen;
    const { connection, hello } = chosen;
    if (this.closed.aborted || (working && !this.#isNear(hello))) {
      connection.close();
      return working ?? Failure.unsent("the client is closed");
    }
    // Before the new link sends, so that no late reply replaces a newer token.
    old?.leave();
    this.#cluster = hello;
    this.ids.observe(hello.clock);
    return (this.#link = new Link(connection, hello, this.ids));
  }

  /** Greets all seeds. Prefers a node other than the last, then one with room, the own region, an early reply. */
  async #choose(last: string | undefined): Promise<Candidate | Failure> {
    const rank = ({ connection: { address }, hello }: Candidate) =>
      (address === last ? 4 : 0) + (this.#isFull(address) ? 2 : 0) + (this.#isNear(hello) ? 0 : 1);
    const connections = this.url.seeds.map((address) => new Connection(this.url, address));
    const greetings = new Map(connections.map((of) => [of, this.#greet(of).then((hello) => ({ of, hello }))]));
    const forget = onAbort(this.closed, () => connections.forEach((of) => of.close()));
    const failures: Failure[] = [];
    let best: Candidate | undefined;
    let until = Infinity;
    while (greetings.size && (!best || rank(best) > 0)) {
      const next = await within(Promise.race(greetings.values()), until - now());
      if (!next) break;
      const { of: connection, hello } = next;
      greetings.delete(connection);
      if (hello instanceof Failure) {
        failures.push(hello);
      } else {
        if (!best || rank({ connection, hello }) < rank(best)) best = { connection, hello };
        until = Math.min(until, now() + CHOICE_MS);
      }
    }
    forget();
    connections.filter((of) => of !== best?.connection).forEach((of) => of.close());
    const refusal = failures.find((of) => of.reason === "UNAUTHENTICATED");
    return best ?? refusal ?? Failure.unsent(failures.map((of) => of.message).join("; "));
  }

  async #greet(connection: Connection): Promise<pb.HelloReply | Failure> {
    const request = serialize(pb.HelloRequestSchema, { region: this.url.region });
    const outcome = await connection.unary("Latitude/Hello", request, HELLO_MS);
    if (outcome instanceof Failure) return Object.assign(outcome, { mayHaveApplied: false });
    try {
      const hello = fromBinary(pb.HelloReplySchema, outcome);
      const objection = this.#objection(hello);
      return objection ? Failure.unsent(`${connection.address}: ${objection}`) : hello;
    } catch {
      return Failure.unsent(`${connection.address} is not a Latitude node`);
    }
  }

  #objection(hello: pb.HelloReply): string | undefined {
    const known = this.#cluster ?? hello;
    if (hello.notServing) return hello.notServing;
    if (!hello.clusterId.length) return "it belongs to no cluster yet: run `latitude init`";
    if (!hello.sessionSlots) return `its version ${hello.version} is too old for this client: upgrade it`;
    if (Buffer.compare(hello.clusterId, known.clusterId)) {
      return "it belongs to another cluster than the node that this client has used before";
    }
    return hello.clusterIncarnation < known.clusterIncarnation ? "it has missed a recovery of the cluster" : undefined;
  }
}
