/** Merges the aggregates of a query's pages. */

import { copy } from "./data.js";
import { LatitudeError } from "./errors.js";
import type * as pb from "./generated/latitude/v1/latitude_pb.js";
import { warn } from "./warn.js";

/** An integer is a bigint, so that it is exact. Any other value is a number. */
export type Numeric = bigint | number;

/** The aggregate of the rows that match a filter. */
export interface Aggregate {
  count: number;
  /** The rows that lack a field of the filter, or that match it but lack a number to aggregate. */
  skipped: number;
  /** The rows in which a field has another type than the filter's constant. */
  incomparable?: number;
  /** Likely mistakes in the filter. Each is also emitted once as a process warning. */
  warnings?: string[];
  /** Whether all rows were those of one moment. */
  snapshot?: boolean;
  /** Whether this causal aggregate may include a write without its dependencies. */
  notClosed?: boolean;
  sum: Numeric;
  min: Numeric | undefined;
  max: Numeric | undefined;
  /** Highest first. */
  top: [key: Uint8Array, value: Numeric][];
}

function numeric(number: pb.Number | undefined): Numeric {
  return number?.kind.case === "integer" ? BigInt(number.kind.value) : (number?.kind.value ?? 0n);
}

export function emptyAggregate(): Required<Aggregate> {
  const counts = { count: 0, skipped: 0, incomparable: 0 };
  return { ...counts, warnings: [], snapshot: true, notClosed: false, sum: 0n, min: undefined, max: undefined, top: [] };
}

export function addPage(total: Required<Aggregate>, result: pb.ScanResult, top: number): void {
  const { aggregate: page, skipped, incomparable, warnings } = result;
  warnings.forEach(warn);
  total.warnings = [...new Set([...total.warnings, ...warnings])];
  total.incomparable += Number(incomparable);
  total.skipped += Number(skipped);
  if (!page) return;
  const [sum, min, max] = [numeric(page.sum), numeric(page.min), numeric(page.max)];
  total.count += Number(page.count);
  total.sum =
    typeof sum === "bigint" && typeof total.sum === "bigint" ? total.sum + sum : Number(total.sum) + Number(sum);
  if (!Number.isFinite(Number(total.sum))) {
    throw new LatitudeError("OVERFLOW", "the sum is beyond the range of 64-bit floats: add up fewer rows");
  }
  if (page.min && (total.min === undefined || min < total.min)) total.min = min;
  if (page.max && (total.max === undefined || max > total.max)) total.max = max;
  for (const { key, number } of page.top) total.top.push([copy(key), numeric(number)]);
  total.top.sort(([keyA, a], [keyB, b]) => (a > b ? -1 : a < b ? 1 : Buffer.compare(keyA, keyB))).splice(top);
}
