#!/usr/bin/env bash
# A transaction that is nested in another thread commits although the outer run aborts, and commits again in the next
# run, without a warning. The SDK finds the outer transaction in a context variable, which the other thread lacks.
# In the same thread, the SDK warns, and returns an error instead of a second run.
# The interpreter in PYTHON needs the packages of the Python SDK.
# shellcheck source=tests/known-faults/lib.sh
source "$(dirname "$0")/lib.sh"

to=127.0.0.1:${PORT:-21430}
"$latitude" start --listen "$to" 2> node.log &
eventually "$latitude" put stock 10 --to "$to"

charges=$(PYTHONPATH=$repository/sdk/python "${PYTHON:-python3}" -B - "$to" << 'END'
import sys
from concurrent.futures import ThreadPoolExecutor

import latitude


def charge(tx):
    tx.put(db, "charges", str(int(tx.get(db, "charges") or 0) + 1))


def order(tx):
    stock = int(tx.get(db, "stock"))
    pool.submit(db.transaction, charge).result()
    if stock == 10:
        # This write of another session aborts the first run.
        db.session().put("stock", "20")
    tx.put(db, "stock", str(stock - 1))


with latitude.connect(f"latitude://{sys.argv[1]}", timeout=20) as db, ThreadPoolExecutor(1) as pool:
    # In a free-threaded Python, a worker that starts inside the transaction inherits its context.
    pool.submit(int).result()
    try:
        db.transaction(order)
    except latitude.LatitudeError as error:
        if "nested transaction" not in error.message:
            raise
    print(int(db.get("charges").value or 0))
END
) || exit 2
((charges <= 1)) && charges="at most 1"
verdict "charges for one order: at most 1" "charges for one order: $charges"
