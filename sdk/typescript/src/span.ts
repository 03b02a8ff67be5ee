/** Spans of keys. */

import { copy, type Data, EMPTY } from "./data.js";

/** The keys from `start` and before `end`. Without `end`, there is no upper bound. */
export interface KeySpan {
  start: Uint8Array;
  end?: Uint8Array;
}

/** The keys that have the prefix and are also between the bounds. */
export function span(prefix: Data, start: Data = EMPTY, end?: Data): KeySpan {
  const first = copy(prefix);
  const length = first.findLastIndex((byte) => byte < 0xff) + 1;
  const beyond = length ? first.slice(0, length).map((byte, at) => (at === length - 1 ? byte + 1 : byte)) : undefined;
  return intersect({ start: first, end: beyond }, { start: copy(start), end: end === undefined ? end : copy(end) });
}

export function intersect(a: KeySpan, b: KeySpan): KeySpan {
  const end = a.end && b.end && Buffer.compare(b.end, a.end) < 0 ? b.end : (a.end ?? b.end);
  return { start: Buffer.compare(a.start, b.start) < 0 ? b.start : a.start, end };
}

export function contains({ start, end }: KeySpan, key: Uint8Array): boolean {
  return Buffer.compare(start, key) <= 0 && (!end || Buffer.compare(key, end) < 0);
}

export function covers({ start, end }: KeySpan, other: KeySpan): boolean {
  return Buffer.compare(start, other.start) <= 0 && (!end || (!!other.end && Buffer.compare(other.end, end) <= 0));
}

export function isEmpty(keys: KeySpan): boolean {
  return !contains(keys, keys.start);
}

/** The part that a scan reads after a key. Without a key, the whole span. */
export function after(keys: KeySpan, key: Uint8Array, reverse: boolean): KeySpan {
  return key.length ? intersect(keys, reverse ? { start: EMPTY, end: key } : { start: successor(key) }) : keys;
}

/** The part that a scan has read when it returns a key. */
export function through(keys: KeySpan, key: Uint8Array, reverse: boolean): KeySpan {
  return intersect(keys, reverse ? { start: copy(key) } : { start: EMPTY, end: successor(key) });
}

export function successor(key: Uint8Array): Uint8Array {
  return Buffer.concat([key, Uint8Array.of(0)]);
}
