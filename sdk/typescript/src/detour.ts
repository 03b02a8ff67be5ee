/** A link to a second node. It takes only the calls that the home node cannot serve, so that others stay at home. */

import type { Link } from "./link.js";
import type { Nodes } from "./nodes.js";
import { now, sleep, within } from "./wait.js";

/** The least time between the starts of two searches. */
export const SEARCH_MS = 100;
/** How long a client avoids a node, or stays in another region, before it tries again. */
export const RETURN_MS = 30_000;
// The least time between searches after a failed one, or behind one address.
const RETRY_MS = 1000;
// Calls wait for a search until it is this old, and then try the home node again.
const WAIT_MS_MAX = 1000;

export class Detour {
  /** Until when the calls of each scope begin on the detour. */
  readonly scopes = new Map<string, number>();
  readonly #triedUntil = new Map<string, number>();
  #link: Link | undefined;
  #search: Promise<void> | undefined;
  #searched = -Infinity;
  #restMs = 0;

  constructor(readonly nodes: Nodes) {}

  /** Starts a search if necessary, and does not wait for it. */
  usableLink(home: Link): Link | undefined {
    if (this.#link?.hasFailed || this.#link?.node === home.node) this.leave();
    if (!this.#link && now() - this.#searched >= this.#restMs) {
      this.#search ??= this.#find(home).finally(() => (this.#search = undefined));
    }
    return this.#link;
  }

  /** Undefined if no other node replies soon. It leaves half the time for the home node. */
  async connect(home: Link, deadline: number, signal: AbortSignal | undefined): Promise<Link | undefined> {
    if (!this.usableLink(home) && this.#search) {
      await within(this.#search, Math.min(this.#searched + WAIT_MS_MAX - now(), (deadline - now()) / 2), signal);
    }
    return this.#link;
  }

  /** Makes the next detour take another node. The commands in flight may finish. */
  leave(link = this.#link): void {
    if (!link || link !== this.#link) return;
    this.#link = undefined;
    this.#triedUntil.set(link.connection.address, now() + RETURN_MS);
    void link.leaveWhenIdle(this.nodes.closed);
  }

  async #find(home: Link): Promise<void> {
    this.#searched = Math.max(now(), this.#searched + SEARCH_MS);
    await sleep(this.#searched - now());
    const wasTried = (address: string) => now() < (this.#triedUntil.get(address) ?? 0);
    const link = (this.#link = await this.nodes.openDetour(home, wasTried));
    this.#restMs = link && this.nodes.url.seeds.length > 1 ? 0 : RETRY_MS;
    if (!link) this.scopes.clear();
    // All nodes have had their turn.
    else if (wasTried(link.connection.address)) this.#triedUntil.clear();
    if (this.nodes.closed.aborted) this.leave();
  }
}
