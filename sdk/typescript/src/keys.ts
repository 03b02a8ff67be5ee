/** Readable keys made of parts. `sdk/key-vectors.json` has the examples that all SDKs share. */

import { type Data, encode, text } from "./data.js";
import { invalid } from "./errors.js";

/** Text, or an integer that has 64 bits with or without a sign. */
export type KeyPart = string | number | bigint;

// A letter counts the digits of an integer. For a negative one, both run backwards.
const [POSITIVE, NEGATIVE] = ["abcdefghijklmnopqrst", "ZYXWVUTSRQPONMLKJIH"];

/** A key, or the prefix of all keys that have more parts: `key("acme", 42)` is `acme/~b42/`. Integers sort by value. */
export function key(...parts: readonly KeyPart[]): string {
  return parts.map((part) => `${encodePart(part)}/`).join("");
}

/** The parts of a result of `key`. Throws ARGUMENT_INVALID for any other key. */
export function parseKey(encoded: Data): (string | bigint)[] {
  const bytes = encode(encoded);
  const parts = text(bytes).split("/").slice(0, -1).map(decodePart);
  // Each list of parts has one encoding, so this rejects every wrong length, escape and ending.
  if (Buffer.from(parts.map((part) => key(part)).join("")).equals(bytes)) return parts;
  throw invalid(`${JSON.stringify(text(bytes))} was not made by \`key\`, so it has no parts`);
}

function encodePart(part: KeyPart): string {
  if (typeof part === "string") return part.replaceAll("~", "~7E").replaceAll("/", "~2F");
  if (typeof part !== "bigint" && !Number.isSafeInteger(part)) {
    throw invalid(`a part of a key must be a string, a safe integer or a bigint, not ${String(part)}`);
  }
  if (part < -(2n ** 63n) || part >= 2n ** 64n) {
    throw invalid("an integer in a key must fit into 64 bits: pass a larger one as a string");
  }
  const digits = String(part < 0 ? -part : part);
  return part < 0 ? `~${NEGATIVE[digits.length - 1]}${complement(digits)}` : `~${POSITIVE[digits.length - 1]}${digits}`;
}

function decodePart(part: string): string | bigint {
  if (/^~[a-z]\d{1,20}$/.test(part)) return BigInt(part.slice(2));
  if (/^~[A-Z]\d{1,20}$/.test(part)) return -BigInt(complement(part.slice(2)));
  return part.replaceAll("~2F", "/").replaceAll("~7E", "~");
}

function complement(digits: string): string {
  return Array.from(digits, (digit) => 9 - Number(digit)).join("");
}
