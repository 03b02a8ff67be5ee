/** The results of calls. Their bytes are copies, so that a small value does not keep its whole frame in memory. */

import { create } from "@bufbuild/protobuf";

import { copy } from "./data.js";
import * as pb from "./generated/latitude/v1/latitude_pb.js";
import * as types from "./generated/latitude/v1/types_pb.js";
import type { Level } from "./options.js";

export type Version = types.Version;

/** How a call was served. */
export interface Receipt {
  /** The level that was given. It is weaker than requested only if `accept` listed it. */
  level: Level;
  node: number;
  region: string;
  /** All fields. */
  raw: types.Receipt;
}

/** The state of a key. The type of its keyspace decides which property has its content. */
export interface Stored {
  key: Uint8Array;
  exists: boolean;
  /** The value of a register, or undefined if the key does not exist. */
  value: Uint8Array | undefined;
  version: Version | undefined;
  /** The time until the key expires. */
  ttlMs: number | undefined;
  counter: bigint;
  elements: Uint8Array[];
  fields: [field: Uint8Array, value: Uint8Array][];
  flag: boolean;
  /** The values that were written concurrently. */
  siblings: Uint8Array[];
  /** Pass it to `put` or `delete` to replace these siblings. */
  context: Uint8Array | undefined;
}

/** A key that was read. */
export interface Entry extends Stored {
  /** The time of the last change, for `ops.unchanged`. Only a strict or sequential `getMany` sets it. */
  changed: bigint;
  receipt: Receipt;
}

/** A change of a watched key. */
export interface WatchEvent extends Stored {
  /**
   * After "reset", forget the keys from `key` to `end`: those that exist follow. "caughtUp" has no key, and ends the
   * initial content.
   */
  kind: "put" | "delete" | "expire" | "reset" | "caughtUp";
  end: Uint8Array | undefined;
}

/** The result of a write. */
export interface Written {
  /** False if a condition or a bound did not hold. */
  applied: boolean;
  /** The new version. After a failed `compareAndSet`, the current one. */
  version: Version | undefined;
  receipt: Receipt;
  /** The counter after a strict or sequential `add`. */
  sum?: bigint;
  /** The index of the first condition of a transaction that did not hold. */
  failedCondition?: number;
}

/** The decision of a rate limit. */
export interface Taken {
  allowed: boolean;
  remaining: number;
  retryAfterMs: number;
  resetAfterMs: number;
}

const KINDS: Partial<Record<pb.EventKind, WatchEvent["kind"]>> = {
  [pb.EventKind.PUT]: "put",
  [pb.EventKind.DELETE]: "delete",
  [pb.EventKind.EXPIRE]: "expire",
  [pb.EventKind.RESET]: "reset",
};

type Results = { [R in pb.Reply["result"] as NonNullable<R["case"]>]: R["value"] };

/** The result of a reply, which the protocol requires to be of this kind. */
export function resultOf<K extends keyof Results>({ result }: pb.Reply, kind: K): Results[K] {
  if (result.case !== kind) throw new Error(`the node replied with \`${result.case}\` instead of \`${kind}\``);
  return result.value as Results[K];
}

function receipt({ receipt: raw = create(types.ReceiptSchema) }: pb.Reply): Receipt {
  return { level: types.Level[raw.levelGiven].toLowerCase() as Level, node: raw.node, region: raw.region, raw };
}

function stored(key: Uint8Array, exists: boolean, raw: Partial<pb.GetResult | pb.Row | pb.Event>): Stored {
  const typed = raw.typed?.value;
  return {
    key: copy(key),
    exists,
    value: exists && !typed ? copy(raw.value ?? "") : undefined,
    version: raw.version,
    ttlMs: raw.expiry && Number(raw.expiry.remainingMs),
    counter: typed?.case === "counter" ? typed.value : 0n,
    elements: typed?.case === "set" ? typed.value.elements.map(copy) : [],
    fields: typed?.case === "map" ? typed.value.fields.map((of) => [copy(of.field), copy(of.value)]) : [],
    flag: typed?.case === "flag" && typed.value,
    siblings: typed?.case === "siblings" ? typed.value.siblings.map((of) => copy(of.value)) : [],
    context: typed?.case === "siblings" ? copy(typed.value.context) : undefined,
  };
}

export function entry(key: Uint8Array, raw: pb.GetResult | pb.Row, reply: pb.Reply): Entry {
  const changed = "changed" in raw ? raw.changed : 0n;
  return Object.assign(stored(key, raw.version !== undefined, raw), { changed, receipt: receipt(reply) });
}

/** The events of a frame, except those of kinds that this client does not know. */
export function events(frame: pb.WatchFrame): WatchEvent[] {
  return frame.events.flatMap((raw) => {
    const kind = KINDS[raw.kind];
    return kind ? { kind, ...stored(raw.key, kind === "put", raw), end: raw.end && copy(raw.end) } : [];
  });
}

export function caughtUp(): WatchEvent {
  return { kind: "caughtUp", ...stored(new Uint8Array(), false, {}), end: undefined };
}

export function written(reply: pb.Reply): Written {
  const { case: kind, value } = reply.result;
  if (kind !== "compareAndSet" && kind !== "counterAdd" && kind !== "transact") {
    return { applied: true, version: resultOf(reply, "write").version, receipt: receipt(reply) };
  }
  const result: Written = { applied: value.applied, version: value.version, receipt: receipt(reply) };
  if (kind === "counterAdd") result.sum = value.sum;
  if (kind === "transact" && !value.applied) result.failedCondition = value.failedCondition;
  return result;
}
