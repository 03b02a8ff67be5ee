/** Checks arguments, and converts them for the protocol. */

import { create, type DescMessage, type MessageInitShape, toBinary } from "@bufbuild/protobuf";

import { invalid } from "./errors.js";
import { Level } from "./generated/latitude/v1/types_pb.js";

const LEVELS = new Map([
  [undefined, Level.UNSPECIFIED],
  ["strict", Level.STRICT],
  ["sequential", Level.SEQUENTIAL],
  ["causal", Level.CAUSAL],
  ["eventual", Level.EVENTUAL],
]);

/** Adds the options that are present to the defaults. */
export function merge<T extends object>(defaults: T, options: T): T {
  return { ...defaults, ...Object.fromEntries(Object.entries(options).filter(([, value]) => value !== undefined)) };
}

export function level(name: string | undefined): Level {
  const found = LEVELS.get(name);
  if (found === undefined) throw invalid("the levels are strict, sequential, causal and eventual");
  return found;
}

export function milliseconds(ms: number, name: string): number {
  if (ms >= 1e12 && ms < Infinity) {
    throw invalid(`\`${name}\` is too long: ${ms} looks like a Unix time, so pass \`expiresAt - Date.now()\``);
  }
  if (!(ms > 0 && ms < 1e12)) throw invalid(`\`${name}\` must be a positive number of milliseconds, not ${ms}`);
  return Math.ceil(ms);
}

export function ttl(ms: number | undefined): bigint | undefined {
  return ms === undefined ? undefined : BigInt(milliseconds(ms, "ttlMs"));
}

export function natural(value: number, name: string): number {
  if (!Number.isSafeInteger(value) || value < 0) throw invalid(`\`${name}\` must be a whole number, not ${value}`);
  return value;
}

/** Encodes a request that has values from the caller, which may not fit their fields. */
export function serialize<D extends DescMessage>(schema: D, fields: MessageInitShape<D>): Uint8Array {
  try {
    return toBinary(schema, create(schema, fields));
  } catch (error) {
    throw invalid((error as Error).message);
  }
}
