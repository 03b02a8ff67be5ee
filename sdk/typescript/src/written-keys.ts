/** The keys that a session writes during one run of a transaction's function. The run's moment may lack these writes. */

import type * as pb from "./generated/latitude/v1/latitude_pb.js";
import type { KeySpan } from "./span.js";

// The memory of one run's record. Each entry counts with its length and `ENTRY_BYTES`.
const [RECORD_BYTES_MAX, ENTRY_BYTES] = [1 << 20, 64];
const LOCKS = ["lock", "renewLock", "unlock"];

/**
 * A set of keys in bounded memory. It never misses a key.
 *
 * A full record keeps only prefixes. It then also reports the unwritten keys with those prefixes, which costs the
 * transaction a check.
 */
export class WrittenKeys {
  /** The addresses of the keys, cut to `#lengthMax`. */
  #prefixes = new Set<string>();
  #lengthMax = Infinity;
  #bytes = 0;

  add(addresses: readonly string[], arePrefixes = false): void {
    for (const target of addresses) {
      if (arePrefixes) this.#shorten(Math.min(this.#lengthMax, target.length));
      this.#insert(target);
      while (this.#bytes > RECORD_BYTES_MAX) {
        // Cutting a quarter off the longest entries merges neighbours.
        const longest = [...this.#prefixes].reduce((most, prefix) => Math.max(most, prefix.length), 0);
        this.#shorten(Math.floor((longest * 3) / 4));
      }
    }
  }

  hasKey(keyspace: string, key: Uint8Array): boolean {
    return this.#prefixes.has(address(keyspace, key).slice(0, this.#lengthMax));
  }

  hasKeyIn(keyspace: string, keys: KeySpan): boolean {
    // A cut keeps the order of addresses and raises none. So the prefix of a key in the span is in these bounds.
    const start = address(keyspace, keys.start).slice(0, this.#lengthMax);
    const end = keys.end ? address(keyspace, keys.end) : `${keyspace}\x01`;
    return [...this.#prefixes].some((prefix) => start <= prefix && prefix < end);
  }

  #insert(target: string): void {
    const prefix = target.slice(0, this.#lengthMax);
    if (this.#prefixes.has(prefix)) return;
    // A slice would keep the whole address in memory.
    this.#prefixes.add(Buffer.from(prefix, "latin1").toString("latin1"));
    this.#bytes += prefix.length + ENTRY_BYTES;
  }

  #shorten(lengthMax: number): void {
    const longer = this.#prefixes;
    [this.#prefixes, this.#lengthMax, this.#bytes] = [new Set(), lengthMax, 0];
    for (const prefix of longer) this.#insert(prefix);
  }
}

/** The keys that a command may change. They exclude those of a transaction's conditions. */
export function addressesOf({ keyspace: given, operation }: pb.Command): string[] {
  const keyspace = given || (LOCKS.includes(operation.case ?? "") ? "locks" : "default");
  const addressIn = (name: string, write: object | undefined) =>
    write && "key" in write ? [address(name, write.key as Uint8Array)] : [];
  switch (operation.case) {
    case "commit":
      return operation.value.writes.flatMap((item) => addressIn(item.keyspace || keyspace, item.write?.operation.value));
    case "transact":
      return operation.value.writes.flatMap((item) => addressIn(keyspace, item.operation.value));
    case "deletePrefix":
      return [address(keyspace, operation.value.prefix)];
    default:
      return addressIn(keyspace, operation.value);
  }
}

/** Addresses sort by keyspace and then by key, because no keyspace has a zero byte in its name. */
function address(keyspace: string, key: Uint8Array): string {
  return `${keyspace}\0${Buffer.from(key).toString("latin1")}`;
}
