#!/usr/bin/env bash
# Django's `add`, `incr` and `decr` miss a `set` that another process has just made through another node, and `incr`
# undoes such a `touch`. The interpreter in PYTHON needs Django and the packages of the Python SDK.
# shellcheck source=tests/known-faults/lib.sh
source "$(dirname "$0")/lib.sh"

wrong=$(LATITUDE_BIN=$latitude PYTHONPATH=$repository/sdk/python "${PYTHON:-python3}" -B - << 'END'
import time

from django.conf import settings

import latitude
from latitude.django.cache import LatitudeCache


def add_replaces_a_set(key):
    ap.set(key, "first")
    return us.add(key, "second")


def incr_misses_a_set(key):
    us.add(key, 0)
    time.sleep(0.5)
    ap.set(key, 10)
    return us.incr(key) != 11


def incr_undoes_a_touch(key):
    us.add(key, 0, timeout=2)
    time.sleep(0.5)
    is_touched = ap.touch(key, 600)
    us.incr(key)
    time.sleep(3)
    return is_touched and not us.has_key(key)


settings.configure(SECRET_KEY="secret", LATITUDE_TIMEOUT=20)
with latitude.testing.cluster(adversary=False) as cluster:
    us, ap = (LatitudeCache(cluster.url(region), {}) for region in ("us", "ap"))
    us.add("ready", 1)
    ap.set("ready", 1)
    faults = add_replaces_a_set, incr_misses_a_set, incr_undoes_a_touch
    # The first rounds can wait for the replicas of the new keyspace.
    shown = [fault.__name__ for fault in faults if any(fault(f"{fault.__name__}/{run}") for run in range(4))]
    print(", ".join(shown) or "no wrong result")
END
) || exit 2
verdict "no wrong result" "$wrong"
