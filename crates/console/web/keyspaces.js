// The keyspaces, with their backups and consumers.

/** @import { Status } from "./types.js" */
import { feed } from "./api.js";
import { h } from "./dom.js";
import { NONE, duration, number, size } from "./format.js";
import { card, href, loaded, omitted, table } from "./parts.js";

const ROWS_MAX = 50;

export function keyspaces() {
  const loads = new Map(feed("load").data?.keyspaces.map((load) => [load.keyspace, load]));
  const content = loaded(feed("keyspaces", {}, 10_000), (all) => {
    const rows = all.slice(0, ROWS_MAX).map(({ keyspace, type, default_level, place, ranges }) => {
      const { bytes, served } = loads.get(keyspace) ?? {};
      return [
        h("a.whole", { href: href("ranges", { keyspace }) }, keyspace),
        type,
        default_level ?? "strict",
        h("span.wraps", {}, place.map(({ region, replicas }) => `${region}=${replicas}`).join(", ") || "automatic"),
        number(ranges),
        bytes === undefined ? NONE : size(bytes),
        served ? number(served.strict_reads + served.local_reads) : NONE,
        served ? number(served.log_writes + served.local_writes) : NONE,
      ];
    });
    return [
      table(["Keyspace", "Type", "Level", "Placement", "#Ranges", "#Size", "#Reads/s", "#Writes/s"], rows),
      omitted(rows.length, all.length, "admin keyspace list"),
    ];
  });
  return card("Keyspaces", "The size is that of one replica, without the latest writes.", content);
}

/** @param {Status} status */
export function backups(status) {
  const rows = status.backups.map(({ place, age_ms, overdue }) => [
    h("span.whole", {}, place),
    overdue ? h("span.badge.warn", {}, "overdue") : h("span.badge.good", {}, "on time"),
    age_ms === null ? NONE : duration(age_ms),
  ]);
  return rows.length > 0 && card("Backups", "", table(["Place", "State", "#Age"], rows));
}

/** @param {Status} status */
export function consumers(status) {
  const rows = status.consumers.map(({ name, keyspace, lag_ms, running, failing }) => [
    h("span.whole", {}, name),
    keyspace,
    h(
      running && !failing ? "span.badge.good" : "span.badge.warn",
      {},
      failing ? "failing" : running ? "running" : "stopped",
    ),
    lag_ms === null ? NONE : duration(lag_ms),
  ]);
  return rows.length > 0 && card("Consumers", "", table(["Consumer", "Keyspace", "State", "#Lag"], rows));
}
