#!/usr/bin/env bash
# A strict scan of an SDK reads page after page, so one of over 1,000 rows can show half of a transaction.
# The interpreter in PYTHON needs the packages of the Python SDK.
# shellcheck source=tests/known-faults/lib.sh
source "$(dirname "$0")/lib.sh"

total=$(LATITUDE_BIN=$latitude PYTHONPATH=$repository/sdk/python "${PYTHON:-python3}" -B - << 'END'
import latitude
from latitude import ops

with latitude.testing.node() as node, latitude.connect(node.url, timeout=20) as db:
    db.batch(ops.put(f"account/{number:04}", "1") for number in range(1500))

    def transfer(tx):
        tx.put(db, "account/0000", "0")
        tx.put(db, "account/1499", "2")

    rows = db.scan("account/", level="strict")
    first = next(rows)
    db.transaction(transfer)
    print(int(first.value) + sum(int(row.value) for row in rows))
END
) || exit 2
verdict "a total of 1500" "a total of $total"
