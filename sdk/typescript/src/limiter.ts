/** Rate limits. They are unary calls, and not commands. */

import { fromBinary } from "@bufbuild/protobuf";

import { milliseconds, natural, serialize } from "./arguments.js";
import { Backoff } from "./backoff.js";
import { type Data, encode } from "./data.js";
import { cancelled } from "./errors.js";
import { Failure } from "./failure.js";
import * as pb from "./generated/latitude/v1/latitude_pb.js";
import type { Link } from "./link.js";
import type { Nodes } from "./nodes.js";
import type { TakeOptions } from "./options.js";
import { GRACE_MS } from "./progress.js";
import type { Taken } from "./results.js";
import type { RequestSpan } from "./trace.js";
import { now, within } from "./wait.js";

const SILENCE_MS = 2000;

export function takeRequest(keyspace: string, key: Data, count: number, options: TakeOptions): Uint8Array {
  const { perMs = 1000, burst = 0, tokens = 1 } = options;
  const rate = {
    count: BigInt(natural(count, "count")),
    periodMs: milliseconds(perMs, "perMs"),
    burst: BigInt(natural(burst, "burst")),
  };
  const request = { keyspace, key: encode(key), rate, tokens: BigInt(natural(tokens, "tokens")) };
  return serialize(pb.TakeRequestSchema, request);
}

export async function take(nodes: Nodes, request: Uint8Array, deadline: number, signal?: AbortSignal, span?: RequestSpan): Promise<Taken> {
  const attempt = async (link: Link) => {
    if (signal?.aborted) throw cancelled(signal);
    span?.onAttempt(link);
    const outcome = await within(send(link, request, deadline), deadline - now(), signal);
    if (!outcome) return Failure.unanswered("no reply in time");
    if (now() >= deadline) return outcome;
    if (outcome instanceof Failure && ["UNREACHABLE", "SHUTTING_DOWN"].includes(outcome.reason)) link.leave();
    return outcome;
  };
  const backoff = new Backoff(nodes.budget, deadline, signal);
  for (;;) {
    const link = await nodes.connect(deadline, signal);
    const outcome = link instanceof Failure ? link : await attempt(link);
    if (!(outcome instanceof Failure)) {
      backoff.succeed();
      const { allowed, remaining, retryAfterMs, resetAfterMs } = fromBinary(pb.TakeReplySchema, outcome);
      const times = { retryAfterMs: Number(retryAfterMs), resetAfterMs: Number(resetAfterMs) };
      return { allowed, remaining: Number(remaining), ...times };
    }
    if (!outcome.isTemporary || !(await backoff.wait(outcome.retryAfterMs))) throw outcome.toError();
    if (outcome.isOverload && !(await backoff.pay())) throw outcome.toError();
  }
}

/** The request shares the connection with commands, and may be behind a long transfer. */
async function send(link: Link, request: Uint8Array, deadline: number): Promise<Uint8Array | Failure> {
  const reply = link.connection.unary("Limiter/Take", request, Math.ceil(deadline - now()) + GRACE_MS);
  let outcome = await within(reply, Math.max(SILENCE_MS, link.patienceMs));
  while (!outcome && link.isAlive) outcome = await within(reply, GRACE_MS);
  return outcome ?? Failure.unanswered(`no reply in time from ${link.connection.address}`);
}
