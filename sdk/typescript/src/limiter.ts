/** Rate limits. They are unary calls, and not commands. */

import { fromBinary } from "@bufbuild/protobuf";

import { milliseconds, natural, serialize } from "./arguments.js";
import { type Data, encode } from "./data.js";
import { cancelled } from "./errors.js";
import { Failure } from "./failure.js";
import * as pb from "./generated/latitude/v1/latitude_pb.js";
import type { Link } from "./link.js";
import type { Nodes } from "./nodes.js";
import type { TakeOptions } from "./options.js";
import type { Taken } from "./results.js";
import { now, sleep, within } from "./wait.js";

const ATTEMPT_MS = 2000;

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

export async function take(nodes: Nodes, request: Uint8Array, deadline: number, signal?: AbortSignal): Promise<Taken> {
  const attempt = async (link: Link) => {
    if (signal?.aborted) throw cancelled(signal);
    const reply = link.connection.unary("Limiter/Take", request, ATTEMPT_MS);
    const outcome = await within(reply, deadline - now(), signal);
    if (!outcome) return Failure.unanswered("no reply in time");
    if (outcome instanceof Failure && ["UNREACHABLE", "SHUTTING_DOWN"].includes(outcome.reason)) link.leave();
    return outcome;
  };
  for (;;) {
    const link = await nodes.connect(deadline, signal);
    const outcome = link instanceof Failure ? link : await attempt(link);
    if (!(outcome instanceof Failure)) {
      const { allowed, remaining, retryAfterMs, resetAfterMs } = fromBinary(pb.TakeReplySchema, outcome);
      const times = { retryAfterMs: Number(retryAfterMs), resetAfterMs: Number(resetAfterMs) };
      return { allowed, remaining: Number(remaining), ...times };
    }
    const pauseMs = Math.max(outcome.retryAfterMs, 50);
    if (!outcome.isTemporary || now() + pauseMs >= deadline) throw outcome.toError();
    await sleep(pauseMs, signal);
  }
}
