#!/bin/bash
# `import` stores the title above a TSV file of two columns as a key with an empty value, without a warning, unless a
# blank line follows it. A spreadsheet pads the title with a tab, and `export` writes an empty value in the same way.
# shellcheck source=tests/known-faults/lib.sh
source "$(dirname "$0")/lib.sh"

to=127.0.0.1:${PORT:-21420}
run() { "$latitude" "$@" --to "$to"; }

"$latitude" start --listen "$to" 2> node.log &
eventually run put ready 1

printf '%s\t%s\r\n' 'Staff list' '' anna Rome ben Oslo > staff.tsv
# A refusal that names the title is a right result.
run import staff.tsv 2> import.log || grep -q title import.log || { cat import.log >&2; exit 2; }
cat import.log >&2
value=$(run get 'Staff list')
case $? in
    0) stored="a key with the value '$value'" ;;
    1) stored="not a key" ;;
    *) exit 2 ;;
esac
verdict "the title is not a key" "the title is $stored"
