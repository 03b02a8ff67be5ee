/** Follows the holder of a lock. */

import { LatitudeError } from "./errors.js";
import { isTemporary } from "./failure.js";
import { serializable } from "./json.js";
import type { ObserveOptions } from "./options.js";
import { sleep } from "./wait.js";
import type { Watch } from "./watch.js";

const LOCKS = "locks";
const PAUSE_MS = 500;

/** The holder of a lock. */
export interface Leader {
  /** The `value` with which it took the lock. */
  value: Uint8Array;
  fence: bigint;
}

type Leaders = AsyncGenerator<Leader | undefined, void>;

/** `open` starts a strict watch of the lock's key, with its initial content. */
export async function* observe(open: (keyspace: string) => Watch, options: ObserveOptions, closed: AbortSignal): Leaders {
  const keyspace = options.keyspace || LOCKS;
  for (let reported; !closed.aborted; ) {
    for await (const leader of follow(open(keyspace), keyspace)) {
      const fence = leader?.fence ?? 0n;
      if (fence !== reported) yield leader;
      reported = fence;
    }
    if (!closed.aborted) await sleep(PAUSE_MS, options.signal);
  }
}

/** Yields the holders that one watch finds. It ends when a new watch is needed. */
async function* follow(watch: Watch, keyspace: string): Leaders {
  let leader: Leader | undefined;
  let isCaughtUp = false;
  try {
    for await (const { kind, value, version } of watch) {
      // No event marks the end of the content that follows a reset.
      if (kind === "reset") return;
      if (kind === "caughtUp") isCaughtUp = true;
      else leader = value && version && serializable({ value, fence: version.time });
      if (isCaughtUp) yield leader;
    }
  } catch (error) {
    const reason = error instanceof LatitudeError && error.reason;
    // The first lock creates this keyspace.
    if (keyspace === LOCKS && reason === "KEYSPACE_UNKNOWN") yield undefined;
    else if (reason !== "SESSION_RESET" && !isTemporary(error)) throw error;
  }
}
