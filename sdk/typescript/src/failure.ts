/** The failure of one attempt. Only the last one of a call becomes an error. */

import { status } from "@grpc/grpc-js";

import { LatitudeError } from "./errors.js";
import * as types from "./generated/latitude/v1/types_pb.js";

const TEMPORARY: number[] = [status.UNAVAILABLE, status.ABORTED, status.RESOURCE_EXHAUSTED, status.DEADLINE_EXCEEDED];

export class Failure {
  private constructor(
    readonly reason: string,
    readonly message: string,
    /** Whether a retry may succeed. */
    readonly isTemporary: boolean,
    public mayHaveApplied: boolean,
    readonly retryAfterMs: number,
  ) {}

  static of({ code, reason, message, outcome, retryAfterMs }: types.Error): Failure {
    // Another node may accept a token that is ahead of this one's clock.
    const isTemporary = TEMPORARY.includes(code) || reason === "TOKEN_FROM_FUTURE";
    return new Failure(reason, message, isTemporary, outcome !== types.Outcome.NOT_APPLIED, retryAfterMs);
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

  toError(): LatitudeError {
    return new LatitudeError(this.reason, this.message);
  }
}
