#!/usr/bin/env bash
# The `clear` of Django's cache and of Keyv leaves an entry that another process has just set through another node.
# The interpreter in PYTHON needs Django and the packages of the Python SDK.
# shellcheck source=tests/known-faults/lib.sh
source "$(dirname "$0")/lib.sh"

left=$(LATITUDE_BIN=$latitude PYTHONPATH=$repository/sdk/python "${PYTHON:-python3}" -B - << 'END'
import time

from django.conf import settings

import latitude
from latitude.django.cache import LatitudeCache

settings.configure(SECRET_KEY="secret", LATITUDE_TIMEOUT=20)
with latitude.testing.cluster(adversary=False) as cluster:
    us, ap = (LatitudeCache(cluster.url(region), {}) for region in ("us", "ap"))
    # The first rounds can wait for the replicas of the new keyspace.
    for _ in range(8):
        us.clear()
        ap.set("price", "old")
        us.clear()
        time.sleep(1)
        if left := us.get("price"):
            break
    print(left)
END
) || exit 2
verdict "None after the clear" "$left after the clear"
