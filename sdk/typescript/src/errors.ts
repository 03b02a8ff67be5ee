/** The errors of calls. */

export type Outcome = "notApplied" | "unknown";

export const BLOCKS_SESSION = ["REPLICA_BEHIND", "NOT_FOLDED", "TOKEN_FROM_FUTURE", "TOKEN_FOREIGN", "TOKEN_INVALID"];

/** A call has failed. Unless it is an `UnknownOutcomeError`, it had no effect. */
export class LatitudeError extends Error {
  override name = "LatitudeError";
  /** Such as "KEYSPACE_UNKNOWN". Test this, because messages can change. */
  readonly reason: string;
  readonly outcome: Outcome = "notApplied";
  /** For "VALUE_TOO_LARGE": the keyspace is above its size limit, so a smaller value may fail too. */
  readonly keyspaceFull: boolean;

  constructor(reason: string, message: string, options?: { cause?: unknown; keyspaceFull?: boolean }) {
    super(`${reason}: ${message}`, options);
    this.reason = reason;
    this.keyspaceFull = options?.keyspaceFull ?? false;
  }

  /** Whether no node could serve the session. To go on without its guarantees, repeat the call in a new session. */
  get blocksSession(): boolean {
    return BLOCKS_SESSION.includes(this.reason) || this.reason === "SESSION_RESET";
  }
}

/** A write may have been applied, or may still be. Another call is another write, so read first. */
export class UnknownOutcomeError extends LatitudeError {
  override name = "UnknownOutcomeError";
  override readonly outcome = "unknown";

  /** `last` is the error that ended the retries. */
  constructor(last: LatitudeError) {
    super(last.reason, "", { keyspaceFull: last.keyspaceFull, ...("cause" in last && { cause: last.cause }) });
    this.message = `${last.message} (the write may have been applied)`;
  }
}

/** A lock has expired or was removed, so another client may hold it. */
export class LockLostError extends LatitudeError {
  override name = "LockLostError";
}

export function invalid(message: string): LatitudeError {
  return new LatitudeError("ARGUMENT_INVALID", message);
}

/** The error of a call that began in a session that the client has given up. */
export function sessionReset(): LatitudeError {
  const cause = "the client has given up the session of this call, because no node could serve it";
  return new LatitudeError("SESSION_RESET", `${cause}: later calls use a new session, which may miss earlier writes`);
}

/** The error of a call that has failed after it had an effect. */
export function unfinished(error: unknown, progress: string): unknown {
  if (!(error instanceof LatitudeError)) return error;
  const unknown = error instanceof UnknownOutcomeError ? error : new UnknownOutcomeError(error);
  unknown.message += `: ${progress}`;
  return unknown;
}

export function cancelled(signal: AbortSignal): LatitudeError {
  return new LatitudeError("CANCELLED", "the call was aborted", { cause: signal.reason });
}
