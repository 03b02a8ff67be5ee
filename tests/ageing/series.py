"""Writes expiring events in time order at a steady rate, and checks that their ranges merge as fast as they split."""

import base64
import json
import random
import time

from cluster import Cluster

# Small ranges and short windows compress a day into seconds.
FLAGS = ["--split-size=1MiB", "--load-window=1s"]
EVENTS_PER_SECOND = 200
EVENT_BYTES = 1000
# The number of ranges varies by this much without growing.
TOLERANCE = 3


def events(second: int) -> str:
    values = (base64.b64encode(random.randbytes(EVENT_BYTES))[:EVENT_BYTES].decode() for _ in range(EVENTS_PER_SECOND))
    return "".join(f"e/{second:06}/{index:03}\t{value}\n" for index, value in enumerate(values))


def bounds(cluster: Cluster) -> set[str]:
    return {json.loads(line)["start"] for line in cluster.run("admin ranges -k events --output json").splitlines()}


def levels_off(cluster: Cluster, seconds: int) -> bool:
    """Returns whether the keyspace has stopped gaining ranges, and no removed bound has returned."""
    for node_id in 1, 2, 3:
        cluster.start(node_id)
    cluster.wait_until_healthy()
    cluster.run("admin keyspace create events --ttl 10s")
    began, counts = time.monotonic(), []
    current: set[str] = set()
    removed: set[str] = set()
    returned: set[str] = set()
    for second in range(seconds):
        cluster.run("import - --format tsv -k events", events(second))
        before, current = current, bounds(cluster)
        returned |= current & removed
        removed |= before - current
        counts.append(len(current))
        time.sleep(max(0.0, began + second + 1 - time.monotonic()))
    early, late = max(counts[: seconds // 2]), max(counts[seconds // 2 :])
    grows = late > early + TOLERANCE or not removed
    print(f"ranges of a time series: at most {early}, and then at most {late}{': GROWS' if grows else ''}")
    print(f"bounds: {len(removed)} removed, {len(returned)} returned")
    return not grows and not returned
