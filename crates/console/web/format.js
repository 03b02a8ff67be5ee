// Numbers, sizes and times as text.

/** @import { Rates, RegionLoad } from "./types.js" */

export const LEVELS = ["strict", "sequential", "causal", "eventual"];
export const NONE = "–";

/**
 * With one decimal below 10.
 * @param {number} value
 */
export const number = (value) => value.toLocaleString("en-US", { maximumFractionDigits: Math.abs(value) < 10 ? 1 : 0 });

/**
 * @param {number} amount
 * @param {string} noun
 */
export const count = (amount, noun) => `${number(amount)} ${noun}${amount === 1 ? "" : "s"}`;

/** @param {number} bytes */
export function size(bytes) {
  const power = Math.min(4, Math.floor(Math.log2(Math.max(bytes, 1)) / 10));
  return `${number(bytes / 1024 ** power)} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
}

/** @param {number} ms */
export function duration(ms) {
  if (ms > 0 && ms < 1) return `${Number(ms.toPrecision(ms < 0.1 ? 1 : 2))} ms`;
  if (ms < 1000) return `${number(ms)} ms`;
  if (ms < 120_000) return `${number(ms / 1000)} s`;
  if (ms < 7_200_000) return `${number(ms / 60_000)} min`;
  return ms < 172_800_000 ? `${number(ms / 3_600_000)} h` : `${number(ms / 86_400_000)} days`;
}

/** @param {number} unixMs */
export const clock = (unixMs) => new Date(unixMs).toLocaleTimeString("en-GB");

/** @param {?number} node */
export const nodeName = (node) => (node ? `n${node}` : NONE);

/** @param {number[]} nodes */
export const nodeList = (nodes) => nodes.map(nodeName).join(", ");

/**
 * A message of the node as a sentence. One that starts with an id, such as `n3`, stays in lower case.
 * @param {string} message
 */
export function sentence(message) {
  const text = message.trim().replace(/^[a-z](?![0-9])/, (letter) => letter.toUpperCase());
  return text.endsWith(".") ? text : `${text}.`;
}

/**
 * The sum of some rates over regions.
 * @param {RegionLoad[]} regions
 * @param {(keyof Rates)[]} [kinds]
 */
export function rate(regions, kinds = ["strict_reads", "local_reads", "log_writes", "local_writes"]) {
  return regions.flatMap(({ sent }) => kinds.map((kind) => sent?.[kind] ?? 0)).reduce((sum, of) => sum + of, 0);
}
