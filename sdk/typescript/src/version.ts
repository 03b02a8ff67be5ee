/** The text of a version, as on the command line and in HTTP. */

import { invalid } from "./errors.js";
import type { Version } from "./generated/latitude/v1/types_pb.js";
import { serializable, versionFromJson } from "./json.js";
import { warn } from "./warn.js";

const COUNTERS = 2n ** 22n;
const TEXT = /^(\d{1,13})\.(\d{1,7})@(?:n(\d{1,10})|([0-9a-f]{32}))#(\d{1,20})$/;

const TO_STRING = {
  value(this: Version): string {
    const { time, writer, sequence } = this;
    const id = writer.case === "client" ? Buffer.from(writer.value).toString("hex") : `n${writer.value ?? 0}`;
    return `${time / COUNTERS}.${time % COUNTERS}@${id}#${sequence}`;
  },
};

/** Lets a version pass through `String` and `JSON.stringify`. */
export function printable<T extends Version | undefined>(version: T): T {
  return version && Object.defineProperty(serializable(version), "toString", TO_STRING);
}

/** The inverse of `String(version)`. Conditions need the result, because they take any text for a value. */
export function parseVersion(text: string): Version {
  const [match, ms = "0", counter = "0", node, client, sequence = "0"] = TEXT.exec(text) ?? [];
  const time = BigInt(ms) * COUNTERS + BigInt(counter);
  if (!match || BigInt(counter) >= COUNTERS || Number(node) >= 2 ** 32 || (time | BigInt(sequence)) >> 64n) {
    throw invalid(`${JSON.stringify(String(text).slice(0, 100))} is not a version like 91234567.0@n1#0`);
  }
  return printable(versionFromJson({ time: String(time), sequence, ...(node ? { node: Number(node) } : { client }) }));
}

export function warnOfText(expected: unknown): void {
  if (typeof expected !== "string" || !TEXT.test(expected)) return;
  warn("a condition compares the value with the text of a version: use `parseVersion`");
}
