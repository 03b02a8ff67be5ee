/** The results of calls. Their bytes are copies, so that a small value does not keep its whole frame in memory. */

import { create } from "@bufbuild/protobuf";

import { copy } from "./data.js";
import * as pb from "./generated/latitude/v1/latitude_pb.js";
import * as types from "./generated/latitude/v1/types_pb.js";
import { serializable } from "./json.js";
import type { Level } from "./options.js";
import { printable } from "./version.js";

export type Version = types.Version;

/** How a call was served. */
export interface Receipt {
  /** The level that was given. It is weaker than requested only if `accept` listed it. */
  level: Level;
  node: number;
  region: string;
  /** That of the serving replica. */
  role?: "leader" | "follower" | "learner";
  /** Whether a causal `scan` or `getMany` may show a write without its dependencies. */
  notClosed?: boolean;
  /**
   * Whether a causal or eventual remove has left a younger add. With `fullReceipt`, also whether a put is known to lose
   * to a later write.
   */
  superseded?: boolean;
  /** With `fullReceipt`: the time that the call spent in each stage on the nodes, such as "sync". */
  stagesMs?: Record<string, number>;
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
  /** The sum of a counter, or the integer in a register, or else 0. */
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
  /** In `Client.scan`: whether all rows of the scan are those of one moment. */
  snapshot?: boolean;
  receipt: Receipt;
}

/** An entry that has only the requested elements or fields. */
export interface Part extends Entry {
  /** The number of all elements or fields of the key. */
  size: number;
}

/**
 * A change of a watched key. The optional properties need a watch with `everyChange`. `old`, `partial` and `index` have
 * no meaning in a reset or a `merged` event.
 */
export interface WatchEvent extends Stored {
  /**
   * After "reset", forget the keys from `key` to `end`: those that exist follow. "caughtUp" has no key, and ends the
   * initial content.
   */
  kind: "put" | "delete" | "expire" | "reset" | "caughtUp";
  end: Uint8Array | undefined;
  /** Whether this is the key's newest state and may omit earlier changes, as in the initial content. */
  merged?: boolean;
  /** The commit timestamp of the change. The writes of a transaction share it. */
  changed?: bigint;
  /** The state before the change. Absent if the key did not exist. */
  old?: Stored;
  /**
   * Whether both states of a set or a map have only the elements or fields that the write has named. Those that only
   * `old` has were removed.
   */
  partial?: boolean;
  /** The place of the change in its log entry. With `key` and `changed`, it identifies the change. */
  index?: number;
}

/** The result of a write. */
export interface Written {
  /** False if a condition or a bound did not hold. */
  applied: boolean;
  /** The new version. After a failed `compareAndSet`, the current one. */
  version: Version | undefined;
  receipt: Receipt;
  /** The new number after a strict or sequential `add`. */
  sum?: bigint;
  /** The index of a condition of a transaction that did not hold. */
  failedCondition?: number;
  /** The index, among the writes of a `commit`, of an add that would have left its bounds. */
  failedBound?: number;
  /**
   * Whether each name of an edit with `report` existed before, in the order of `add`, `put` and `remove`. A transaction
   * joins the answers of its edits. Absent if that is unknown, as after the retry of a causal or eventual edit.
   */
  existed?: boolean[];
}

/** The decision of a rate limit. */
export interface Taken {
  allowed: boolean;
  remaining: number;
  retryAfterMs: number;
  resetAfterMs: number;
}

// By their numbers in the protocol.
const ROLES = [undefined, "leader", "follower", "learner"] as const;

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

export function levelName(level: types.Level): Level {
  return types.Level[level].toLowerCase() as Level;
}

/** The stages that took any time, each with its microseconds. */
export function stagesUs(stages: types.Stages): [name: string, us: number][] {
  return types.StagesSchema.fields.flatMap(({ name, localName }) => {
    const us = Number(Reflect.get(stages, localName));
    return us ? [[name.replace(/_us$/, ""), us]] : [];
  });
}

function receipt({ receipt: raw = create(types.ReceiptSchema) }: pb.Reply): Receipt {
  const { levelGiven, node, region, role, notClosed, superseded } = raw;
  const level = levelName(levelGiven);
  const result: Receipt = serializable({ level, node, region, role: ROLES[role], notClosed, superseded, raw });
  if (raw.stages) result.stagesMs = Object.fromEntries(stagesUs(raw.stages).map(([name, us]) => [name, us / 1000]));
  return result;
}

function stored(key: Uint8Array, exists: boolean, raw: Partial<pb.GetResult | pb.Row | pb.Event | pb.OldValue>): Stored {
  const typed = raw.typed?.value;
  return serializable({
    key: copy(key),
    exists,
    value: exists && !typed ? copy(raw.value ?? "") : undefined,
    version: printable(raw.version),
    ttlMs: raw.expiry && Number(raw.expiry.remainingMs),
    counter: typed?.case === "counter" ? BigInt(raw.typed?.exactCounter || typed.value) : integer(raw.value),
    elements: typed?.case === "set" ? typed.value.elements.map(copy) : [],
    fields: typed?.case === "map" ? typed.value.fields.map((of) => [copy(of.field), copy(of.value)]) : [],
    flag: typed?.case === "flag" && typed.value,
    siblings: typed?.case === "siblings" ? typed.value.siblings.map((of) => copy(of.value)) : [],
    context: typed?.case === "siblings" ? copy(typed.value.context) : undefined,
  });
}

export function entry(key: Uint8Array, raw: pb.GetResult | pb.Row, reply: pb.Reply): Entry {
  return entryWith(receipt(reply), key, raw);
}

function entryWith(receipt: Receipt, key: Uint8Array, raw: pb.GetResult | pb.Row): Entry {
  const entry = stored(key, raw.version !== undefined, raw) as Entry;
  entry.changed = "changed" in raw ? raw.changed : 0n;
  entry.receipt = receipt;
  return entry;
}

/** The rows of a page, which share their receipt. */
export function pageEntries(reply: pb.Reply, isSnapshot: boolean): Entry[] {
  const shared = receipt(reply);
  return resultOf(reply, "scan").rows.map((row) => {
    const entry = entryWith(shared, row.key, row);
    entry.snapshot = isSnapshot;
    return entry;
  });
}

export function part(key: Uint8Array, reply: pb.Reply): Part {
  const { found: typed, size, version, expiry } = resultOf(reply, "getPart");
  const found = create(pb.GetResultSchema, { typed, version, expiry });
  return Object.assign(entry(key, found, reply), { size: Number(size) });
}

/** The events of a frame, except those of kinds that this client does not know. */
export function events(frame: pb.WatchFrame): WatchEvent[] {
  return frame.events.flatMap((raw) => {
    const kind = KINDS[raw.kind];
    if (!kind) return [];
    return Object.assign(stored(raw.key, kind === "put", raw), { kind, end: raw.end && copy(raw.end) }, details(raw));
  });
}

function details({ key, merged, changed, detail }: pb.Event): Partial<WatchEvent> | undefined {
  if (!detail) return undefined;
  const { old, partial, index } = detail;
  return { merged, changed, ...(old && { old: stored(key, true, old) }), partial, index };
}

/** The number in a register as `add` writes it, or else 0. */
function integer(value: Uint8Array | undefined): bigint {
  const digits = value && value.length <= 20 ? String.fromCharCode(...value) : "";
  const number = /^-?[1-9][0-9]*$/.test(digits) ? BigInt(digits) : 0n;
  return BigInt.asIntN(64, number) === number ? number : 0n;
}

export function caughtUp(): WatchEvent {
  return Object.assign(stored(new Uint8Array(), false, {}), { kind: "caughtUp" as const, end: undefined });
}

export function written(reply: pb.Reply): Written {
  const { case: kind, value } = reply.result;
  if (kind === "touch") return serializable({ applied: value.exists, version: undefined, receipt: receipt(reply) });
  const isConditional = kind === "compareAndSet" || kind === "counterAdd" || kind === "transact" || kind === "commit";
  const version = printable((isConditional || kind === "edit" ? value : resultOf(reply, "write")).version);
  const result: Written = serializable({ applied: !isConditional || value.applied, version, receipt: receipt(reply) });
  if ((kind === "edit" || kind === "transact") && value.existed.length) result.existed = value.existed;
  if (kind === "counterAdd") result.sum = value.sum;
  if (kind === "transact" && !value.applied) result.failedCondition = value.failedCondition;
  if (kind === "commit" && value.failed.case) result[value.failed.case] = value.failed.value;
  return result;
}
