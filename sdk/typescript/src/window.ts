/** Bounds the commands in flight. Other calls wait for a place in the order of their arrival. */

import { now, within } from "./wait.js";

// No further command is sent while this many bytes are in flight.
const IN_FLIGHT_BYTES = 8 << 20;
// An older reply says nothing about the current latency.
const LATENCY_AGE_MS_MAX = 5000;
// The node may have to replicate the bytes over a thin link, here of 4 Mbit/s.
const BYTES_PER_MS = 500;

interface Waiter {
  bytes: number;
  since: number;
  deadline: number;
  hasPlace: boolean;
  /** Absent once the call has stopped waiting. */
  wake?: () => void;
  next?: Waiter;
}

export class Window {
  #commands = 0;
  #bytes = 0;
  /** The queue is empty unless the window is full. */
  #first: Waiter | undefined;
  #last: Waiter | undefined;
  #averageMs = 0;
  #measured = 0;

  constructor(readonly commandsMax: number) {}

  /** A moving average of the time to a successful reply, or 0 if there was none lately. */
  get latencyMs(): number {
    return now() - this.#measured > LATENCY_AGE_MS_MAX ? 0 : this.#averageMs;
  }

  /** The time that a slow but working node may need for the commands in flight. */
  get allowanceMs(): number {
    return 4 * this.latencyMs + this.#bytes / BYTES_PER_MS;
  }

  observe(latencyMs: number): void {
    this.#averageMs = (7 * this.latencyMs + latencyMs) / 8;
    this.#measured = now();
  }

  /** Takes a place if one is free. The call must then `leave`. */
  tryEnter(bytes: number): boolean {
    if (!this.#hasRoom) return false;
    this.#commands++;
    this.#bytes += bytes;
    return true;
  }

  /** Waits for a place, and returns whether the call has got one in time. */
  async enter(bytes: number, deadline: number, signal?: AbortSignal): Promise<boolean> {
    if (this.tryEnter(bytes)) return true;
    const waiter: Waiter = { bytes, since: now(), deadline, hasPlace: false };
    if (this.#last) this.#last.next = waiter;
    this.#first ??= waiter;
    this.#last = waiter;
    try {
      await within(new Promise<void>((resolve) => (waiter.wake = resolve)), deadline - waiter.since, signal);
      return waiter.hasPlace;
    } catch (error) {
      if (waiter.hasPlace) this.leave(bytes);
      throw error;
    } finally {
      waiter.wake = undefined;
    }
  }

  /** Passes a place on. Refuses calls that would probably expire in flight: the head of a long queue has no others. */
  leave(bytes: number): void {
    this.#commands--;
    this.#bytes -= bytes;
    while (this.#first && this.#hasRoom) {
      const waiter = this.#first;
      this.#first = waiter.next;
      if (!this.#first) this.#last = undefined;
      if (!waiter.wake) continue;
      const hasTime = waiter.deadline - now() > Math.max(2 * this.latencyMs, (now() - waiter.since) / 10);
      waiter.hasPlace = hasTime && this.tryEnter(waiter.bytes);
      waiter.wake();
    }
  }

  get #hasRoom(): boolean {
    return this.#commands < this.commandsMax && this.#bytes < IN_FLIGHT_BYTES;
  }
}
