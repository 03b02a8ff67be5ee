/** The pauses between attempts, and the budget of retries. */

import { now, sleep } from "./wait.js";

const PAUSE_MS = 10;
const PAUSE_MS_MAX = 250;
export const OVERLOAD_PAUSE_MS_MAX = 1000;

const TOKENS_MAX = 100;
const TOKENS_PER_MS = 0.01;
const TOKENS_PER_SUCCESS = 0.1;

/** Limits a client's retries after overload and after timeouts of a live node. */
export class Budget {
  #tokens = TOKENS_MAX;
  #refilled = now();

  take(): boolean {
    this.add((now() - this.#refilled) * TOKENS_PER_MS);
    this.#refilled = now();
    if (this.#tokens < 1) return false;
    this.#tokens--;
    return true;
  }

  add(tokens: number): void {
    this.#tokens = Math.min(this.#tokens + tokens, TOKENS_MAX);
  }
}

/** Spaces the attempts of one call. Its waits return false if no time is left for another attempt. */
export class Backoff {
  #pauseMs = 0;
  #hasPaid = false;

  constructor(
    readonly budget: Budget,
    readonly deadline: number,
    readonly signal: AbortSignal | undefined,
  ) {}

  /** Sleeps for a pause that doubles up to the limit, and at least for the node's hint. */
  async wait(hintMs: number, limitMs = PAUSE_MS_MAX): Promise<boolean> {
    this.#pauseMs = Math.min(Math.max(2 * this.#pauseMs, PAUSE_MS), limitMs);
    const waitMs = jitter(Math.max(hintMs, this.#pauseMs));
    if (now() + waitMs >= this.deadline) return false;
    await sleep(waitMs, this.signal);
    return true;
  }

  /** Waits for a token of the budget. */
  async pay(): Promise<boolean> {
    while (!this.tryPay()) if (!(await this.wait(0, OVERLOAD_PAUSE_MS_MAX))) return false;
    return true;
  }

  tryPay(): boolean {
    const isPaid = this.budget.take();
    this.#hasPaid ||= isPaid;
    return isPaid;
  }

  /** A retry returns its token, so that all waiting calls follow quickly once a node has recovered. */
  succeed(): void {
    this.budget.add(this.#hasPaid ? 1 : TOKENS_PER_SUCCESS);
  }
}

/** Adds up to a half, so that clients that failed together do not retry together. */
export function jitter(pauseMs: number): number {
  return pauseMs * (1 + Math.random() / 2);
}
