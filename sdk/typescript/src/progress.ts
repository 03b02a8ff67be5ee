/** Tells a slow link from a dead one. */

import type { ReplyFrame } from "./generated/latitude/v1/latitude_pb.js";
import { now } from "./wait.js";

export const REPLY_BYTES_MAX = 20 << 20;
/** The first attempt gets this long, and each one that runs out of time doubles it. */
export const PATIENCE_MS = 1000;
/** A node replies with the cause of a timeout. The client waits this much longer for that reply. */
export const GRACE_MS = 250;
/** How often an unanswered attempt checks the progress of its link. */
export const CHECK_MS = 750;

/** What the frames of a node show about a link. */
export class Progress {
  /** The command frames that the node has read. It is 0 until the first report. */
  framesRead = 0;
  /** When the last frame arrived. */
  heard = -Infinity;
  /** When the last frame with replies or a part arrived. */
  replied = -Infinity;
  /** When a long upload or download was last seen in flight. */
  transferred = -Infinity;
  #partsSince: number | undefined;

  observe({ framesRead, replies, part, lastPart }: ReplyFrame): void {
    this.heard = now();
    this.framesRead = Math.max(this.framesRead, Number(framesRead));
    if (replies.length || part.length) this.replied = this.heard;
    if (!part.length || lastPart) this.#partsSince = undefined;
    else if (this.heard - (this.#partsSince ??= this.heard) > CHECK_MS) this.transferred = this.heard;
  }

  /** Whether a command frame is known to be still on its way. */
  hasUnread(frame: number): boolean {
    return this.framesRead > 0 && this.framesRead < frame;
  }
}

/** Collects a large frame that a node sends in parts. */
export class Parts<Frame extends { part: Uint8Array; lastPart: boolean }> {
  #parts: Uint8Array[] = [];
  #bytes = 0;

  constructor(readonly decode: (bytes: Uint8Array) => Frame) {}

  /** Returns the whole frame, or undefined while parts are missing. */
  add(frame: Frame): Frame | undefined {
    if (!frame.part.length) return frame;
    this.#parts.push(frame.part);
    this.#bytes += frame.part.length;
    if (this.#bytes > REPLY_BYTES_MAX) throw new RangeError("a frame has more than 20 MiB");
    if (!frame.lastPart) return undefined;
    const joined = Buffer.concat(this.#parts);
    this.#parts = [];
    this.#bytes = 0;
    // Values are views of these bytes, and must not become Buffers.
    return this.decode(new Uint8Array(joined.buffer, joined.byteOffset, joined.length));
  }
}
