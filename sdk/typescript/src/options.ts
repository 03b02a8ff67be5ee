/** The options of calls. Times are in milliseconds. */

import type { Data } from "./data.js";

export type Level = "strict" | "sequential" | "causal" | "eventual";

/** The options that a handle can have as defaults. */
export interface Defaults {
  level?: Level;
  /** Weaker levels to fall back to. Without it, no call is weakened. */
  accept?: readonly Level[];
  /** For all attempts together. */
  timeoutMs?: number;
  maxStalenessMs?: number;
  ackReplicas?: number;
  fullReceipt?: boolean;
  /** The W3C trace context that a node logs if the call is slow. An invalid one is ignored. */
  traceparent?: string;
}

/** The options of any read or write. */
export interface Options extends Defaults {
  /** Ends the call with CANCELLED. A write that was already sent then has an unknown outcome. */
  signal?: AbortSignal;
}

export type Limits = Pick<Options, "timeoutMs" | "signal">;

export type CommitOptions = Limits & Pick<Options, "traceparent">;

export interface TransactionOptions extends CommitOptions {
  /** Declares a nested transaction safe to repeat, so that the enclosing function may run again. */
  repeatable?: boolean;
}

export interface ReadOptions extends CommitOptions {
  /** If absent, strict unless the handle is sequential. */
  level?: "strict" | "sequential";
}

export interface ConnectOptions extends Defaults, Expiring {
  /** A login token. */
  token?: string;
  /** For connecting, and the default of all calls. 10 s if absent. */
  timeoutMs?: number;
  /** The most commands in flight. Further calls wait in a queue until their timeout. 1024 if absent. */
  maxInFlight?: number;
  /** Aborts only the connecting. */
  signal?: AbortSignal;
}

export interface Expiring {
  /** The key expires this long after the write. */
  ttlMs?: number;
}

export interface KeepingExpiry {
  /**
   * An existing register keeps its expiry or stays without one, and a TTL applies only to a new key. The write needs
   * level strict or sequential.
   */
  keepExpiry?: boolean;
}

export interface Replacing {
  /** The `context` of the entry whose siblings the write replaces. */
  context?: Uint8Array;
}

/** The bounds of an add's new sum, both inclusive. */
export interface Bounds {
  least?: bigint;
  most?: bigint;
}

/** The keys from `start` and before `end`. */
export interface Span {
  start?: Data;
  end?: Data;
}

export interface Filter {
  /** Comparisons that must all hold, such as "/total>100". Nodes evaluate them. */
  where?: string | readonly string[];
}

export interface Snapshot {
  /** All rows are those of one moment, or the call fails. It needs level strict or sequential. */
  snapshot?: boolean;
}

/** A field is a JSON pointer, or "" for the whole value. */
export interface AggregateOptions extends Options, Span, Filter, Snapshot {
  sum?: string;
  min?: string;
  max?: string;
  /** The number of keys to rank, at most 1000. */
  top?: number;
  topBy?: string;
}

export interface ScanOptions extends Options, Rows, Filter, Snapshot {}

/** The rows of a scan. */
export interface Rows extends Span {
  /** Continues behind this key, in either direction. */
  after?: Data;
  reverse?: boolean;
  keysOnly?: boolean;
  limit?: number;
}

export interface WatchOptions extends Span {
  level?: Level;
  /** Limits the start of the watch. */
  timeoutMs?: number;
  /** Reports the existing keys first, and then an event of the kind "caughtUp". */
  initial?: boolean;
  /** Resumes after the `position` of another watch of the same keys. */
  position?: string;
  /**
   * Reports every change with its old value, also after a pause, or else a reset. It needs a keyspace with
   * `keepChangesMs`, and level strict or sequential. Pass it again with a `position`.
   */
  everyChange?: boolean;
  /** Begins this long ago, and implies `everyChange`. It excludes `initial`. A `position` overrides it. */
  sinceMs?: number;
  /** Ends the watch with CANCELLED. */
  signal?: AbortSignal;
}

/** `timeoutMs` limits each try. `signal` ends the wait, and has no effect once the lock is held. */
export interface TryLockOptions extends Limits, Pick<Options, "ackReplicas"> {
  /** 10 s if absent. */
  ttlMs?: number;
  /** The value of the lock's key while it is held. */
  value?: Data;
  /** `locks` if absent, whatever the keyspace of the handle is. */
  keyspace?: string;
}

export interface LockOptions extends TryLockOptions {
  /** How long to wait for another holder or the end of an outage. Forever if absent. */
  waitMs?: number;
}

export interface TakeOptions extends Limits {
  /** 1 s if absent. */
  perMs?: number;
  /** The size of the bucket. `count` if absent. */
  burst?: number;
  /** How many to take. 1 if absent. */
  tokens?: number;
}

export interface ObserveOptions {
  /** `locks` if absent, whatever the keyspace of the handle is. */
  keyspace?: string;
  /** Ends the loop with CANCELLED. */
  signal?: AbortSignal;
}

export interface HomeOptions extends Limits {
  /** The loss that the keys must survive. */
  survive: "zone" | "region";
}

export type ValueType = "register" | "siblings" | "counter" | "set" | "map" | "flag";

/** Without settings, a keyspace is one range of registers at level strict. */
export interface KeyspaceSettings {
  type?: ValueType;
  /** A separator. Keys that are equal up to it stay in one range. */
  group?: string;
  /** Allows only strict and sequential writes. */
  logOnly?: boolean;
  defaultLevel?: Level;
  /** The TTL of writes that have none. */
  defaultTtlMs?: number;
  ranges?: number;
  /** The number of voters in each region. Leaders prefer the first one. */
  place?: Readonly<Record<string, number>>;
  /** The maximum size of a value in bytes, up to 8 MiB. The default is 1 MiB. */
  valueLimit?: number;
  /** How long every change is kept, for watches with `everyChange`. */
  keepChangesMs?: number;
}
