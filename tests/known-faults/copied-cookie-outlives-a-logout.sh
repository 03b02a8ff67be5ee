#!/usr/bin/env bash
# Logins of Django and Express are causal, so a copy of a cookie still works beyond a cut after its user has logged out.
# The interpreter in PYTHON needs Django and the packages of the Python SDK.
# shellcheck source=tests/known-faults/lib.sh
source "$(dirname "$0")/lib.sh"

user=$(LATITUDE_BIN=$latitude PYTHONPATH=$repository/sdk/python "${PYTHON:-python3}" -B - << 'END'
import time

from django.conf import settings

import latitude
from latitude.django.sessions import SessionStore


def store_in(region, cookie=None):
    settings.LATITUDE_SESSION_URL = cluster.url(region)
    return SessionStore(cookie)


settings.configure(SECRET_KEY="secret", LATITUDE_TIMEOUT=10, MIDDLEWARE=["latitude.django.sessions.SessionMiddleware"])
with latitude.testing.cluster(adversary=False) as cluster:
    login = store_in("eu")
    login["user"] = "ada"
    login.save()
    cookie = login.session_key
    # A region serves a new keyspace in a cut only once it has its own replica.
    time.sleep(5)
    assert store_in("ap", cookie).get("user") == "ada"
    cluster.cut("ap")
    store_in("eu", cookie).flush()
    try:
        print(store_in("ap", cookie).get("user", "nobody"))
    except latitude.LatitudeError:
        print("nobody")
END
) || exit 2
verdict "the copy logs in nobody" "the copy logs in $user"
