"""Ages a cluster whose live data stays the same, and fails if its costs do not level off. Needs Linux.

Node 1 runs throughout, so it shows growing memory. Node 2 restarts in each round, so its tables have all its rows.
The third node is replaced in each round. A second cluster then stores a time series.
Exits with 1 if a cost grows, and with 2 if a step fails.
"""

import argparse
import base64
import contextlib
import os
import random
import shutil
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import series
from cluster import Cluster, StepFailed

KEYSPACES = 4
# The time that nodes get to forget dropped keyspaces and departed nodes.
SETTLE_SECONDS = 8
# The growth of each cost that counts as noise. The journal is only shown, because it levels off near 1 GiB.
TOLERANCES = {
    "tables, kB": 1500,
    "journal, MB": None,
    "memory, MB": 15,
    "old token": 24,
    "new token": 24,
    "log per put": 16,
    "metrics": 8,
    "open files": 16,
}


def rows(prefix: str, count: int, key_len: int, value_len: int) -> str:
    """New rows in TSV that do not compress."""

    def text(length: int) -> str:
        return base64.b64encode(random.randbytes(length)).decode()[:length]

    return "".join(f"{prefix}{text(key_len)}\t{text(value_len)}\n" for _ in range(count))


class Ageing:
    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        # One session lasts for the whole run, and writes to every keyspace through every node.
        self.session = ""
        self.live = rows("live/", 1000, 16, 1000)

    def prepare(self) -> None:
        for node_id in 1, 2, 3:
            self.cluster.start(node_id)
        self.cluster.wait_until_healthy()
        self.cluster.run("admin keyspace create expiring --ttl 2s")
        self.cluster.run("import - --format tsv", self.live)

    def run_round(self, number: int) -> dict[str, float]:
        self.churn_keyspaces(number)
        self.churn_keys_and_users(number)
        self.cluster.start(number + 3)
        self.cluster.decommission(number + 2)
        time.sleep(SETTLE_SECONDS)
        self.cluster.nodes[2].stop()
        self.cluster.start(2)
        self.cluster.wait_until_healthy()
        self.check_live_data()
        return self.measure()

    def write_everywhere(self, keyspace: str, level: str) -> None:
        for node in self.cluster.nodes.values():
            self.session = node.request(f"{keyspace}/probe?level={level}&timeout=30s", self.session, b"value")

    def churn_keyspaces(self, number: int) -> None:
        """Creates keyspaces, saves them in a backup, and drops them long before their keys expire."""
        names = [f"round{number}-{index}" for index in range(KEYSPACES)]
        for index, name in enumerate(names):
            flag, level = ("--log-only", "strict") if index % 2 else ("", "causal")
            self.cluster.run(f"admin keyspace create {name} --ttl 365d {flag}")
            self.cluster.run(f"import - --format tsv -k {name}", rows("", 250, 1000, 10))
            self.write_everywhere(name, level)
        self.write_everywhere("default", "causal")
        self.cluster.run("backup create backups --users")
        for name in names:
            self.cluster.run(f"admin keyspace drop {name} --yes")

    def churn_keys_and_users(self, number: int) -> None:
        run, name = self.cluster.run, f"round{number}"
        run("import - --format tsv -k expiring", rows(f"{name}/", 200, 16, 1000))
        run("import - --format tsv --level causal", rows(f"{name}/", 200, 16, 1000))
        run(f"admin role create {name} --allow read --keyspace default")
        run(f"admin user create {name} --role {name} --token")
        run(f"consume {name} {name}/ --from-start --until-idle -- cat")
        run(f"consumer drop {name}")
        run(f"admin user drop {name}")
        run(f"admin role drop {name}")
        run(f"delete --prefix {name}/ --yes")

    def check_live_data(self) -> None:
        stored = "".join(self.cluster.run(f"export --format tsv -k {name}") for name in ("default", "expiring"))
        if differing := set(stored.splitlines()) ^ {*self.live.splitlines(), "probe\tvalue"}:
            raise StepFailed(f"{len(differing)} rows differ from the live data, such as {min(differing)[:40]}")

    def log_bytes_of_put(self) -> float:
        """The median ignores purges of the log, and the entries of background work."""
        node, sizes = self.cluster.nodes[1], []
        for _ in range(9):
            before = node.metrics()["latitude_log_bytes"]
            self.session = node.request("default/probe", self.session, b"value")
            time.sleep(0.1)
            sizes.append(node.metrics()["latitude_log_bytes"] - before)
        return statistics.median(sizes)

    def measure(self) -> dict[str, float]:
        oldest, restarted = self.cluster.nodes[1], self.cluster.nodes[2]
        log_bytes, metrics = self.log_bytes_of_put(), oldest.metrics()
        return {
            "tables, kB": size_of(restarted.store, "db/*.sst") / 1e3,
            "journal, MB": size_of(oldest.store, "journal/*") / 1e6,
            "memory, MB": metrics["process_resident_memory_bytes"] / 1e6,
            "old token": len(self.session),
            "new token": len(restarted.request("default/probe")),
            "log per put": log_bytes,
            "metrics": sum("_bucket{" not in name for name in metrics),
            "open files": metrics["process_open_fds"],
        }


def size_of(store: Path, pattern: str) -> int:
    size = 0
    for file in store.glob(pattern):
        # A compaction may delete the file.
        with contextlib.suppress(FileNotFoundError):
            size += file.stat().st_size
    return size


def judge(rounds: list[dict[str, float]]) -> bool:
    """Compares the quarter of the run before its middle with the last one. Returns whether all costs level off."""
    middle, quarter, is_level = len(rounds) // 2, len(rounds) // 4, True
    for name, tolerance in TOLERANCES.items():
        costs = [measured[name] for measured in rounds]
        early, late = statistics.median(costs[middle - quarter : middle]), statistics.median(costs[-quarter:])
        grows = tolerance is not None and late - early > tolerance
        rate = (late - early) / (len(rounds) - middle)
        print(f"{name}: from {early:.0f} to {late:.0f}, {rate:+.1f} a round{': GROWS' if grows else ''}")
        is_level &= not grows
    return is_level


def age(cluster: Cluster, count: int) -> bool:
    ageing, rounds, began = Ageing(cluster), [], time.monotonic()
    ageing.prepare()
    print("round  seconds", *TOLERANCES, sep="  ")
    for number in range(1, count + 1):
        rounds.append(ageing.run_round(number))
        cells = {"round": number, "seconds": time.monotonic() - began} | rounds[-1]
        print(*(f"{value:{len(name)}.0f}" for name, value in cells.items()), sep="  ", flush=True)
    return judge(rounds)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", help="the path of latitude")
    parser.add_argument("--rounds", type=int, default=20, help="at least 4 (default: 20)")
    parser.add_argument("--port", type=int, default=26000, help="node N listens on this port plus N (default: 26000)")
    parser.add_argument(
        "--series", type=int, default=300, help="seconds of the time series, at least 120 (default: 300)"
    )
    args = parser.parse_args()
    program = shutil.which(args.program)
    if program is None:
        parser.error(f"{args.program} is not a program")
    if args.rounds < 4:
        parser.error("--rounds must be at least 4")
    if args.series < 120:
        parser.error("--series must be at least 120")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    directory = Path(tempfile.mkdtemp(prefix="latitude-ageing-"))
    print(f"Stores and logs are in {directory}, and stay there unless the run passes.", flush=True)
    try:
        with contextlib.closing(Cluster(os.path.abspath(program), directory, args.port)) as cluster:
            if not age(cluster, args.rounds):
                return 1
        (directory / "series").mkdir()
        second = Cluster(os.path.abspath(program), directory / "series", args.port + 500, series.FLAGS)
        with contextlib.closing(second):
            if not series.levels_off(second, args.series):
                return 1
    except (StepFailed, OSError, subprocess.TimeoutExpired) as error:
        print(f"error: {error}", file=sys.stderr)
        return 2
    shutil.rmtree(directory)
    return 0


if __name__ == "__main__":
    sys.exit(main())
