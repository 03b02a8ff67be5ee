/** Reads a span page by page: for a scan, an aggregate or a transaction. */

import { create, toBinary } from "@bufbuild/protobuf";

import { natural } from "./arguments.js";
import { copy, type Data, EMPTY } from "./data.js";
import { invalid, LatitudeError } from "./errors.js";
import * as pb from "./generated/latitude/v1/latitude_pb.js";
import { Level } from "./generated/latitude/v1/types_pb.js";
import type { Rows } from "./options.js";
import { resultOf } from "./results.js";
import { after, intersect, isEmpty, type KeySpan, span, through } from "./span.js";
import { warn } from "./warn.js";

const PAGE_ROWS = 1000;
// The most rows of a snapshot, and of a scan in a transaction.
const ROWS_MAX = 10_000;
// The most bytes of keys and values that a range checks for a transaction.
const BYTES_MAX = 4 << 20;

type ReadPage = (request: pb.Scan) => Promise<pb.Reply>;

/** The rows that a caller requests. */
export interface Scan extends KeySpan {
  reverse: boolean;
  keysOnly: boolean;
  /** It can be infinite. */
  limit: number;
}

interface Page {
  reply: pb.Reply;
  result: pb.ScanResult;
  /** Whether the whole scan is a snapshot. */
  isSnapshot: boolean;
}

/** It warns if the bounds allow no row. */
export function select(prefix: Data, options: Rows): Scan {
  const [reverse, keysOnly] = [options.reverse ?? false, options.keysOnly ?? false];
  const bounded = span(prefix, options.start, options.end);
  if (bounded.end?.length === 0) {
    warn("an empty `end` selects no key: omit it to read to the last key");
  } else if (bounded.end && Buffer.compare(bounded.start, bounded.end) > 0) {
    warn("the bounds select no key: `start` must be below `end`, also in reverse, and both include the prefix");
  }
  const keys = after(bounded, copy(options.after ?? EMPTY), reverse);
  return { ...keys, reverse, keysOnly, limit: options.limit === undefined ? Infinity : natural(options.limit, "limit") };
}

/** With `snapshot`, it fails unless one page has all rows. With `pinned`, the nodes keep one moment for all pages. */
export async function* pages(read: ReadPage, scan: Scan, snapshot = false, pinned = false): AsyncGenerator<Page, void> {
  let notClosed = false;
  let pin: Uint8Array | undefined = pinned && !snapshot ? EMPTY : undefined;
  for (let isFirst = true; !isDone(scan); isFirst = false) {
    // A snapshot with the limit 0 has all rows.
    const limit = snapshot ? (scan.limit > ROWS_MAX ? 0 : scan.limit) : Math.min(scan.limit, PAGE_ROWS);
    // Without a pin, two pages are never one snapshot, so later ones need not be full.
    const fullPage = isFirst && !snapshot;
    const reply: pb.Reply = await read(create(pb.ScanSchema, { ...scan, limit, snapshot, fullPage, pin }));
    const result: pb.ScanResult = resultOf(reply, "scan");
    pin = result.pin.length > 0 ? result.pin : undefined;
    scan = rest(scan, result, result.rows.length);
    if (snapshot && !isDone(scan)) {
      throw new LatitudeError("BATCH_TOO_LARGE", "the snapshot does not fit one page: read fewer keys");
    }
    if (reply.receipt) {
      // A node cannot know that a last page had others before it.
      notClosed ||= reply.receipt.notClosed || (!isFirst && reply.receipt.levelGiven === Level.CAUSAL);
      reply.receipt.notClosed = notClosed;
    }
    yield { reply, result, isSnapshot: pin !== undefined || (isFirst && result.snapshot && isDone(scan)) };
  }
}

/** A key of a function's scan: a stored row, or the state after a buffered write. */
export interface Seen {
  key: Uint8Array;
  result: pb.GetResult | pb.Row;
  reply: pb.Reply;
}

/** The rows that a transaction sees, and the marks that protect them. `buffered` has its writes in the span. */
export async function marked(
  read: ReadPage,
  scan: Scan,
  buffered: { key: Uint8Array; state: pb.GetResult }[],
  reportMarks: boolean,
): Promise<{ entries: Seen[]; marks: pb.SpanMark[] }> {
  const [entries, marks]: [Seen[], pb.SpanMark[]] = [[], []];
  const written = new Set(buffered.map(({ key }) => key.join()));
  const deleted = new Set(buffered.filter(({ state }) => !state.version).map(({ key }) => key.join()));

  // Rows that the transaction has deleted do not count, so the merged rows end within the part that was read.
  let reply;
  for (let unread = scan, bytes = 0; !isDone(unread); ) {
    const limit = Math.min(unread.limit + deleted.size, PAGE_ROWS);
    reply = await read(create(pb.ScanSchema, { ...unread, limit, reportMarks }));
    const page = resultOf(reply, "scan");
    if (written.size && page.rows.some((row) => row.typed)) {
      throw invalid("the transaction scans a key after writing it, which only registers allow");
    }
    const stored = page.rows.filter(({ key }) => !deleted.has(key.join())).slice(0, unread.limit);
    const unwritten = stored.filter(({ key }) => !written.has(key.join()));
    for (const row of unwritten) entries.push({ key: row.key, result: row, reply });
    marks.push(...page.marks);
    for (const { key, value, typed } of unwritten) {
      bytes += key.length + (typed ? toBinary(pb.TypedValueSchema, typed) : value).length;
    }
    checkSize(entries.length, bytes);
    unread = rest(unread, page, stored.length);
  }
  if (!reply) return { entries, marks };

  for (const { key, state } of buffered) {
    if (state.version) entries.push({ key, result: scan.keysOnly ? { ...state, value: EMPTY } : state, reply });
  }
  entries.sort((a, b) => Buffer.compare(a.key, b.key) * (scan.reverse ? -1 : 1)).splice(scan.limit);

  // A change beyond the limit cannot affect the result, so it must not cause a conflict.
  const seen = entries.length === scan.limit ? through(scan, entries.at(-1)!.key, scan.reverse) : scan;
  return { entries, marks: marks.map((mark) => ({ ...mark, ...intersect(mark, seen) })).filter((mark) => !isEmpty(mark)) };
}

function isDone(scan: Scan): boolean {
  return scan.limit <= 0 || isEmpty(scan);
}

/** The part of a scan that a page has left unread. */
function rest(scan: Scan, { resume }: pb.ScanResult, rows: number): Scan {
  if (!resume) return { ...scan, limit: 0 };
  return { ...scan, ...(scan.reverse ? { end: resume } : { start: resume }), limit: scan.limit - rows };
}

function checkSize(rows: number, bytes: number): void {
  if (rows <= ROWS_MAX && bytes <= BYTES_MAX) return;
  const limits = `the limits in a function are ${ROWS_MAX} and ${BYTES_MAX}`;
  throw new LatitudeError("BATCH_TOO_LARGE", `the scan has read ${rows} rows and ${bytes} bytes, but ${limits}`);
}
