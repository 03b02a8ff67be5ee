/** The state of a session, and its token as text. */

import { EMPTY } from "./data.js";
import { LatitudeError } from "./errors.js";
import type { WrittenKeys } from "./written-keys.js";

const TOKEN_CHARACTERS_MAX = 128 << 10;

/** A slot that a session has taken on a link. It is free again when the session has no command in flight. */
export interface Slot {
  readonly link: object;
  readonly number: number;
  commands: number;
}

export class Session {
  /** The epoch in which the client's births are known to be above all that the session has seen. */
  epoch: number | undefined;
  /** The keyspace and level of calls that no node can serve, and the times of their first and last failure. */
  blocked: { scope: string; since: number; until: number } | undefined;
  slot: Slot | undefined;
  /** It increases with each reset. */
  generation = 0;
  /** Calls begin in this generation. It follows when one has failed with SESSION_RESET, so no reset is silent. */
  reported = 0;
  /** The number of resets that ended a blockage, and not a rejected token. */
  blockages = 0;
  /** Until when its calls begin on the detour. */
  awayUntil = 0;
  /** The records of the transactions that run at a moment. */
  readonly records = new Set<WrittenKeys>();

  constructor(
    /** A client's own session begins again if no node can serve it. */
    readonly resets: boolean,
    public token = EMPTY,
    confirmedEpoch = 0,
  ) {
    this.epoch = token.length ? undefined : confirmedEpoch;
  }

  reset(isBlocked: boolean): void {
    this.token = EMPTY;
    this.slot = this.blocked = undefined;
    this.awayUntil = 0;
    this.generation++;
    if (isBlocked) this.blockages++;
  }
}

export function decodeToken(text: string): Uint8Array {
  const trimmed = text.trim();
  // Node's decoder skips invalid characters.
  if (text.length > TOKEN_CHARACTERS_MAX || trimmed.length % 4 || !/^[A-Za-z0-9+/]*={0,2}$/.test(trimmed)) {
    throw new LatitudeError("TOKEN_INVALID", "the session token is damaged: begin a new session");
  }
  return Buffer.from(trimmed, "base64");
}
