/** Operations for `batch` and `transact`, and conditions for `transact`. */

import type { MessageInitShape } from "@bufbuild/protobuf";

import { milliseconds } from "./arguments.js";
import { type Data, encode } from "./data.js";
import { invalid } from "./errors.js";
import type * as pb from "./generated/latitude/v1/latitude_pb.js";
import type { Bounds, Expiring, Replacing } from "./options.js";
import type { Entry, Version } from "./results.js";

export interface Operation {
  readonly operation: NonNullable<MessageInitShape<typeof pb.CommandSchema>["operation"]>;
  readonly ttlMs?: bigint;
}

export type Condition = MessageInitShape<typeof pb.ConditionSchema>;

function expiring(operation: Operation["operation"], { ttlMs }: Expiring): Operation {
  return { operation, ttlMs: ttlMs === undefined ? undefined : BigInt(milliseconds(ttlMs, "ttlMs")) };
}

function valueOrVersion(expected: Data | Version) {
  return typeof expected === "object" && expected !== null && "time" in expected
    ? { case: "version" as const, value: expected }
    : { case: "value" as const, value: encode(expected) };
}

/** Only in a batch. */
export function get(key: Data): Operation {
  return { operation: { case: "get", value: { key: encode(key) } } };
}

export function put(key: Data, value: Data, options: Expiring & Replacing = {}): Operation {
  const { context } = options;
  return expiring({ case: "put", value: { key: encode(key), value: encode(value), context } }, options);
}

function remove(key: Data, { context }: Replacing = {}): Operation {
  return { operation: { case: "delete", value: { key: encode(key), context } } };
}
export { remove as delete };

/** Only in a batch. */
export function compareAndSet(
  key: Data,
  expected: Data | Version | undefined,
  next: Data | undefined,
  options: Expiring = {},
): Operation {
  const value = {
    key: encode(key),
    expected: expected === undefined ? { case: "absent" as const, value: true } : valueOrVersion(expected),
    newValue: next === undefined ? undefined : encode(next),
  };
  return expiring({ case: "compareAndSet", value }, options);
}

export function add(key: Data, amount: bigint, options: Bounds & Expiring = {}): Operation {
  const { least, most } = options;
  return expiring({ case: "counterAdd", value: { key: encode(key), amount, least, most } }, options);
}

export function reset(key: Data): Operation {
  return { operation: { case: "counterReset", value: { key: encode(key) } } };
}

export function setAdd(key: Data, element: Data, options: Expiring = {}): Operation {
  return expiring({ case: "setAdd", value: { key: encode(key), element: encode(element) } }, options);
}

export function setRemove(key: Data, element: Data): Operation {
  return { operation: { case: "setRemove", value: { key: encode(key), element: encode(element) } } };
}

export function mapPut(key: Data, field: Data, value: Data, options: Expiring = {}): Operation {
  return expiring({ case: "mapPut", value: { key: encode(key), field: encode(field), value: encode(value) } }, options);
}

export function mapRemove(key: Data, field: Data): Operation {
  return { operation: { case: "mapRemove", value: { key: encode(key), field: encode(field) } } };
}

export function enable(key: Data, options: Expiring = {}): Operation {
  return expiring({ case: "flagEnable", value: { key: encode(key) } }, options);
}

export function disable(key: Data): Operation {
  return { operation: { case: "flagDisable", value: { key: encode(key) } } };
}

export function exists(key: Data): Condition {
  return { key: encode(key), expected: { case: "exists", value: true } };
}

export function absent(key: Data): Condition {
  return { key: encode(key), expected: { case: "exists", value: false } };
}

/** A register has this value or this version. */
export function equals(key: Data, expected: Data | Version): Condition {
  return { key: encode(key), expected: valueOrVersion(expected) };
}

/** A key of any type has not changed since a strict or sequential `getMany`. */
export function unchanged({ key, exists, changed }: Entry): Condition {
  if (exists && !changed) throw invalid("`unchanged` needs an entry from `getMany` at strict or sequential");
  return { key, expected: { case: "changed", value: changed } };
}
