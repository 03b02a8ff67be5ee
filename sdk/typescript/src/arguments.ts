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

const OPTIONS = new Set(
  `accept ackReplicas burst context end fullReceipt initial keysOnly keyspace least level limit max maxStalenessMs min most
   perMs position reverse signal start sum timeoutMs tokens top topBy ttlMs value waitMs where`.split(/\s+/),
);

/** Rejects an option that no call has, such as `ttl`. In plain JavaScript, no compiler does that. */
export function checkNames(options: object): void {
  const unknown = Object.keys(options).find((name) => !OPTIONS.has(name));
  if (unknown === undefined) return;
  throw invalid(`there is no option \`${unknown}\`${OPTIONS.has(`${unknown}Ms`) ? `: use \`${unknown}Ms\`` : ""}`);
}

export function level(name: string | undefined): Level {
  const found = LEVELS.get(name);
  if (found === undefined) throw invalid("the levels are strict, sequential, causal and eventual");
  return found;
}

export function milliseconds(ms: number, name: string): number {
  if (!(ms > 0 && ms < 1e12)) throw invalid(`\`${name}\` must be a positive number of milliseconds, not ${ms}`);
  return Math.ceil(ms);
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
