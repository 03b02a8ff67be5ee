/** Keys and values. */

import { invalid } from "./errors.js";

/** Bytes, or text that is encoded as UTF-8. */
export type Data = Uint8Array | string;

export const EMPTY: Uint8Array = new Uint8Array();

export function encode(data: Data): Uint8Array {
  if (typeof data === "string") return Buffer.from(data);
  if (data instanceof Uint8Array) return data;
  const advice = Array.isArray(data) ? ": use `edit` for several elements, or `putJson` for a JSON value" : "";
  throw invalid(`keys and values must be strings or Uint8Arrays, not ${typeof data}${advice}`);
}

/** Rejects a single string, which would count as a list of characters. */
export function encodeAll(list: Iterable<Data>, name: string): Uint8Array[] {
  if (typeof list !== "object" || !list?.[Symbol.iterator]) throw invalid(`${name} must be a list`);
  return Array.from(list, encode);
}

/** A copy of the bytes, for a call that needs them after the caller may have reused its buffer. */
export function copy(data: Data): Uint8Array {
  return new Uint8Array(encode(data));
}

/** Decodes a key or a value as UTF-8. */
export function text(bytes: Uint8Array): string;
export function text(bytes: Uint8Array | undefined): string | undefined;
export function text(bytes: Uint8Array | undefined): string | undefined {
  return bytes && Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length).toString();
}
