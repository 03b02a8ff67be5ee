#!/usr/bin/env bash
# A Django process that starts on an empty cluster before its restore logs users out, and its writes block the restore.
# Until the restore has begun, the process cannot tell that cluster from the cluster of a new site.
# The interpreter in PYTHON needs Django and the packages of the Python SDK.
# shellcheck source=tests/known-faults/lib.sh
source "$(dirname "$0")/lib.sh"

port=${PORT:-21400}
old=127.0.0.1:$port new=127.0.0.1:$((port + 1))

# Takes an address and a name. A new site process prints the user of the first login's cookie, and logs in that name.
site() {
    PYTHONPATH=$repository/sdk/python "${PYTHON:-python3}" -B - "$@" << 'END'
import sys
from pathlib import Path

from django.conf import settings

import latitude
from latitude.django.sessions import SessionStore

settings.configure(
    SECRET_KEY="secret",
    LATITUDE_SESSION_URL=f"latitude://{sys.argv[1]}",
    LATITUDE_TIMEOUT=20,
    MIDDLEWARE=["latitude.django.sessions.SessionMiddleware"],
)
cookie = Path("cookie")
try:
    if cookie.exists():
        print(SessionStore(cookie.read_text()).get("user", "nobody"))
    login = SessionStore()
    login["user"] = sys.argv[2]
    login.save()
    if not cookie.exists():
        cookie.write_text(login.session_key)
except latitude.LatitudeError as error:
    # A process that waits for a restore fails with this reason, and the browser keeps its cookie.
    if error.reason != "KEYSPACE_UNKNOWN":
        raise
END
}

"$latitude" start --store old --listen "$old" 2> old.log &
"$latitude" start --store new --listen "$new" 2> new.log &
# A put would itself block the restore.
eventually "$latitude" count --to "$old"
eventually "$latitude" count --to "$new"

site "$old" ada || exit 2
[ "$(site "$old" ben)" = ada ] || exit 2
"$latitude" backup create backups --to "$old" || exit 2

user=$(site "$new" eve) || exit 2
login="keeps her login"
[ "$user" = nobody ] && login="is logged out"
restore=succeeds
if ! "$latitude" restore backups --to "$new" 2> restore.log; then
    cat restore.log >&2
    grep -q 'logins.* is not empty' restore.log || exit 2
    restore="is refused"
fi
verdict "ada keeps her login, and the restore succeeds" "ada $login, and the restore $restore"
