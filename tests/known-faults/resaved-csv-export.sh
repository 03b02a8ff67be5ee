#!/bin/bash
# A CSV export that another program has saved again loses the quotes of its header. `import` then stores the
# apostrophes before its formulas as data, with only a warning.
# shellcheck source=tests/known-faults/lib.sh
source "$(dirname "$0")/lib.sh"

to=127.0.0.1:${PORT:-21300}
run() { "$latitude" "$@" --to "$to"; }

"$latitude" start --listen "$to" 2> node.log &
eventually run put a '=1+2'
run export --out export.csv || exit 2
run delete a > /dev/null || exit 2

"${PYTHON:-python3}" - << 'END' || exit 2
import csv

with open("export.csv", newline="") as export, open("saved.csv", "w", newline="") as saved:
    csv.writer(saved).writerows(csv.reader(export))
END

run import saved.csv
value=$(run get a) || exit 2
verdict '=1+2' "$value"
