/** Keeps the reads of one run of a function at one moment. `MomentReply` in `latitude.proto` has the protocol. */

import { EMPTY } from "./data.js";
import { invalid } from "./errors.js";
import type * as pb from "./generated/latitude/v1/latitude_pb.js";

/** Sends a read at a moment, or else as an ordinary one. */
export type Send = (moment?: Uint8Array) => Promise<pb.Reply>;

/**
 * A function that only reads requires its moment. A transaction uses one only while all replies are exact. It then
 * continues with ordinary reads, and is checked.
 */
export class Moment {
  /** Whether the run cannot continue at this moment. `opaque` then belongs to the next run. */
  isLost = false;
  /** The read that lets a node choose the moment. */
  #choosing: Promise<pb.Reply> | undefined;

  constructor(
    readonly isRequired: boolean,
    /** Empty until a node has chosen the moment. */
    public opaque: Uint8Array = EMPTY,
  ) {}

  /** Continues a transaction with ordinary reads. */
  abandon(): void {
    this.isLost ||= !this.isRequired;
  }

  async read(send: Send): Promise<pb.Reply> {
    while (this.#choosing) await Promise.allSettled([this.#choosing]);
    if (this.opaque.length || this.isLost) return this.#read(send);
    this.#choosing = this.#read(send).finally(() => (this.#choosing = undefined));
    return this.#choosing;
  }

  async #read(send: Send): Promise<pb.Reply> {
    const reply = !this.isLost && (await send(this.opaque));
    if (reply && this.#accepts(reply.moment!)) return reply;
    if (this.isRequired) throw invalid("this run of the function is discarded, and another one follows: pass this error on");
    this.abandon();
    return send();
  }

  /** Takes the moment of a reply, and returns whether the function may see its result. */
  #accepts(echo: pb.MomentReply): boolean {
    if (!this.isLost) [this.opaque, this.isLost] = [echo.moment, echo.runAgain || !(this.isRequired || echo.exact)];
    return !(echo.runAgain || (this.isRequired && this.isLost));
  }
}
