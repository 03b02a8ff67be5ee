/** The failure of one attempt. Only the last one of a call becomes an error. */

import { status } from "@grpc/grpc-js";

import { BLOCKS_SESSION, LatitudeError } from "./errors.js";
import * as types from "./generated/latitude/v1/types_pb.js";

const TEMPORARY: number[] = [status.UNAVAILABLE, status.ABORTED, status.RESOURCE_EXHAUSTED, status.DEADLINE_EXCEEDED];

const temporaryErrors = new WeakSet<LatitudeError>();

/** Whether a call has failed only because its time ran out. */
export function isTemporary(error: unknown): error is LatitudeError {
  return error instanceof LatitudeError && temporaryErrors.has(error);
}

export class Failure {
  /** Whether the greeted nodes belong to another cluster. */
  isForeign = false;

  private constructor(
    readonly reason: string,
    readonly message: string,
    /** Whether a retry may succeed. */
    readonly isTemporary: boolean,
    public mayHaveApplied: boolean,
    readonly retryAfterMs: number,
    readonly keyspaceFull = false,
  ) {}

  static of({ code, reason, message, outcome, retryAfterMs, keyspaceFull }: types.Error): Failure {
    // Another node may accept a token that is ahead of this one's clock.
    const isTemporary = TEMPORARY.includes(code) || reason === "TOKEN_FROM_FUTURE";
    return new Failure(reason, message, isTemporary, outcome !== types.Outcome.NOT_APPLIED, retryAfterMs, keyspaceFull);
  }

  /** The request was not sent. */
  static unsent(message: string): Failure {
    return new Failure("UNREACHABLE", message, true, false, 0);
  }

  /** The request was sent, and got no reply. */
  static unanswered(message: string): Failure {
    return new Failure("UNREACHABLE", message, true, true, 0);
  }

  /** The request was sent to a live node, and the call has no time left for its reply. */
  static late(message: string): Failure {
    return new Failure("DEADLINE_EXCEEDED", message, true, true, 0);
  }

  /** The client has no room for the request. */
  static overloaded(message: string): Failure {
    return new Failure("TOO_MANY_REQUESTS", message, true, false, 0);
  }

  get isOverload(): boolean {
    return this.reason === "TOO_MANY_REQUESTS";
  }

  /** Whether all calls should leave the node. */
  get isOfTheNode(): boolean {
    return ["SHUTTING_DOWN", "CLOCK_UNSYNCED"].includes(this.reason);
  }

  /** Whether another node may serve this command at once. */
  get isOfTheReplica(): boolean {
    return ["REPLICA_BEHIND", "TOKEN_FROM_FUTURE", "NOT_ORIGIN", "REPLICA_QUARANTINED"].includes(this.reason);
  }

  get lacksQuorum(): boolean {
    return ["NO_QUORUM", "NO_LEADER"].includes(this.reason);
  }

  get lacksRoom(): boolean {
    return ["DISK_FULL", "UNFOLDED_QUOTA"].includes(this.reason);
  }

  /** Whether this is the likely cause of a later failure of the same call. */
  explains(later: Failure): boolean {
    if (this.lacksRoom) return later.isOfTheNode || later.isOfTheReplica;
    return BLOCKS_SESSION.includes(this.reason) && ["UNREACHABLE", "DEADLINE_EXCEEDED"].includes(later.reason);
  }

  toError(): LatitudeError {
    const error = new LatitudeError(this.reason, this.message, { keyspaceFull: this.keyspaceFull });
    if (this.isTemporary) temporaryErrors.add(error);
    return error;
  }
}
