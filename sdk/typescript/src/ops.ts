/** Operations for batches and transactions, and conditions for `commit` and `transact`. */

import type { MessageInitShape } from "@bufbuild/protobuf";

import { ttl } from "./arguments.js";
import { type CallName, checkRecord } from "./check.js";
import { type Data, encode, encodeAll } from "./data.js";
import { invalid } from "./errors.js";
import type * as pb from "./generated/latitude/v1/latitude_pb.js";
import { versionFromJson, type VersionJson } from "./json.js";
import type { Bounds, Expiring, KeepingExpiry, Options, Replacing } from "./options.js";
import type { Entry, Version } from "./results.js";
import { warnOfText } from "./version.js";
import { warn } from "./warn.js";

export interface Operation {
  readonly operation: NonNullable<MessageInitShape<typeof pb.CommandSchema>["operation"]>;
  readonly ttlMs?: bigint;
  /** They override those of a batch. */
  readonly options?: Options;
}

export type Condition = MessageInitShape<typeof pb.ConditionSchema>;

/** Changes of up to 1024 distinct elements of a set, or fields of a map. */
export interface Edit {
  /** For a set. */
  add?: Iterable<Data> & object;
  /** For a map. */
  put?: Readonly<Record<string, Data>> | Iterable<readonly [field: Data, value: Data]>;
  remove?: Iterable<Data> & object;
  /** Requests `existed` in the result. It needs the right to read. */
  report?: boolean;
}

type WriteOptions = Options & Expiring;

function checked(call: CallName, operation: Operation["operation"], options: WriteOptions): Operation {
  checkRecord(call, options);
  const ttlMs = call === "get" || call === "delete" ? undefined : ttl(options.ttlMs);
  return { operation, ttlMs, options };
}

/** In `keys.map(ops.get)`, the second argument is an index. */
function notIndex(options: WriteOptions | number = {}): WriteOptions {
  return typeof options === "number" ? {} : options;
}

function valueOrVersion(expected: Data | Version | VersionJson) {
  warnOfText(expected);
  return typeof expected === "object" && expected !== null && "time" in expected
    ? { case: "version" as const, value: "writer" in expected ? expected : versionFromJson(expected) }
    : { case: "value" as const, value: encode(expected) };
}

/** Only in a batch. */
export function get(key: Data, options: Options | undefined): Operation;
export function get(key: Data): Operation;
export function get(key: Data, options?: Options): Operation {
  return checked("get", { case: "get", value: { key: encode(key) } }, notIndex(options));
}

export function put(key: Data, value: Data, options: WriteOptions & KeepingExpiry & Replacing = {}): Operation {
  const { context, keepExpiry, accept } = options;
  if (accept?.length && keepExpiry) warn("the option `accept` has no effect on `put` with `keepExpiry`");
  const kind = keepExpiry ? "putKeepingExpiry" : "put";
  return checked("put", { case: kind, value: { key: encode(key), value: encode(value), context } }, options);
}

function remove(key: Data, options: Options & Replacing = {}): Operation {
  const { context } = options;
  return checked("delete", { case: "delete", value: { key: encode(key), context } }, notIndex(options));
}
export { remove as delete };

/** Only in a batch. */
export function compareAndSet(
  key: Data,
  expected: Data | Version | VersionJson | undefined,
  next: Data | undefined,
  options: WriteOptions & KeepingExpiry = {},
): Operation {
  const value = {
    key: encode(key),
    expected: expected === undefined ? { case: "absent" as const, value: true } : valueOrVersion(expected),
    newValue: next === undefined ? undefined : encode(next),
  };
  const kind = options.keepExpiry && next !== undefined ? "compareAndSetKeepingExpiry" : "compareAndSet";
  return checked("compareAndSet", { case: kind, value }, options);
}

/** Only in a batch. It is applied if the key exists. */
export function touch(key: Data, ttlMs: number, options: Options = {}): Operation {
  if (typeof ttlMs !== "number") throw invalid("`touch` needs a TTL in milliseconds as its second argument");
  return checked("touch", { case: "touch", value: { key: encode(key), ttlMs: ttl(ttlMs) } }, options);
}

/** Only in a batch. It is applied if the key exists. */
export function persist(key: Data, options: Options = {}): Operation {
  return checked("persist", { case: "persist", value: { key: encode(key) } }, notIndex(options));
}

export function add(key: Data, amount: bigint, options: WriteOptions & Bounds = {}): Operation {
  const { least, most, accept } = options;
  if (accept?.length && (least ?? most) !== undefined) warn("the option `accept` has no effect on `add` with bounds");
  return checked("add", { case: "counterAdd", value: { key: encode(key), amount, least, most } }, options);
}

export function reset(key: Data, options: WriteOptions | undefined): Operation;
export function reset(key: Data): Operation;
export function reset(key: Data, options?: WriteOptions): Operation {
  return checked("reset", { case: "counterReset", value: { key: encode(key) } }, notIndex(options));
}

export function setAdd(key: Data, element: Data, options: WriteOptions = {}): Operation {
  return checked("setAdd", { case: "setAdd", value: { key: encode(key), element: encode(element) } }, options);
}

export function setRemove(key: Data, element: Data, options: WriteOptions = {}): Operation {
  return checked("setRemove", { case: "setRemove", value: { key: encode(key), element: encode(element) } }, options);
}

export function mapRemove(key: Data, field: Data, options: WriteOptions = {}): Operation {
  return checked("mapRemove", { case: "mapRemove", value: { key: encode(key), field: encode(field) } }, options);
}

export function mapPut(key: Data, field: Data, value: Data, options: WriteOptions = {}): Operation {
  const put = { key: encode(key), field: encode(field), value: encode(value) };
  return checked("mapPut", { case: "mapPut", value: put }, options);
}

export function edit(key: Data, changes: Edit, options: WriteOptions = {}): Operation {
  const { add = [], put = [], remove = [], report, ...others } = changes;
  const [unknown] = Object.keys(others);
  if (unknown) throw invalid(`an edit has \`add\`, \`put\`, \`remove\` and \`report\`, but not \`${unknown}\``);
  const fields = Array.from(Symbol.iterator in put ? put : Object.entries(put), (pair) => {
    const [field, value] = encodeAll(pair, "each entry of `put`");
    return { field, value };
  });
  const names = { add: encodeAll(add, "`add`"), remove: encodeAll(remove, "`remove`") };
  return checked("edit", { case: "edit", value: { key: encode(key), ...names, put: fields, report } }, options);
}

export function enable(key: Data, options: WriteOptions = {}): Operation {
  return checked("enable", { case: "flagEnable", value: { key: encode(key) } }, notIndex(options));
}

export function disable(key: Data, options: WriteOptions | undefined): Operation;
export function disable(key: Data): Operation;
export function disable(key: Data, options?: WriteOptions): Operation {
  return checked("disable", { case: "flagDisable", value: { key: encode(key) } }, notIndex(options));
}

export function exists(key: Data): Condition {
  return { key: encode(key), expected: { case: "exists", value: true } };
}

export function absent(key: Data): Condition {
  return { key: encode(key), expected: { case: "exists", value: false } };
}

/** A register has this value or this version. */
export function equals(key: Data, expected: Data | Version | VersionJson): Condition {
  return { key: encode(key), expected: valueOrVersion(expected) };
}

/** A key of any type has not changed since a strict or sequential `getMany`. */
export function unchanged({ key, exists, changed }: Entry): Condition {
  if (exists && !changed) throw invalid("`unchanged` needs an entry from `getMany` at strict or sequential");
  return { key, expected: { case: "changed", value: changed } };
}
