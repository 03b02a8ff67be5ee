#!/bin/bash
# cqlsh writes a newline as `\n`, and `import` stores those two characters, with only a warning.
# shellcheck source=tests/known-faults/lib.sh
source "$(dirname "$0")/lib.sh"

to=127.0.0.1:${PORT:-21310}
run() { "$latitude" "$@" --to "$to"; }

"$latitude" start --listen "$to" 2> node.log &
eventually run put ready 1

# A row in the format of `COPY … TO`, whose address has two lines.
printf '%s\r\n' 'a,Main St 1\nRome' > dump.csv
run import dump.csv --columns id,address --key-column id --value address --backslash-escapes
value=$(run get a) || exit 2
verdict 'Main St 1<newline>Rome' "${value//$'\n'/<newline>}"
