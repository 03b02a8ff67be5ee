#!/bin/bash
# A fully quoted CSV file of another program loses its apostrophes, with only a warning, if its header is `key,value`
# and every row has an apostrophe before a formula. An export of 0.6.0 has the same bytes, and must still import.
# shellcheck source=tests/known-faults/lib.sh
source "$(dirname "$0")/lib.sh"

to=127.0.0.1:${PORT:-21210}
"$latitude" start --listen "$to" 2> node.log &
eventually "$latitude" put ready 1 --to "$to"

# psql writes this with `\copy … (format csv, header, force_quote *)`.
printf '%s\n' key,value "\"a\",\"'=1+2\"" > rows.csv
"$latitude" import rows.csv --to "$to"
verdict "'=1+2" "$("$latitude" get a --to "$to")"
