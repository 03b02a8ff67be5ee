#!/bin/bash
# A home with the goal `zone` is reported as ready while a stopped node in another region still stores its keys.
# Only the history of moves names a former replica, by the id of its range. A split gives the keys a new id.
# shellcheck source=tests/known-faults/lib.sh
source "$(dirname "$0")/lib.sh"

port=${PORT:-21150}
nodes=127.0.0.1:$port,127.0.0.1:$((port + 1)),127.0.0.1:$((port + 2)),127.0.0.1:$((port + 3))
start() {
    "$latitude" start --store "store$1" --listen "127.0.0.1:$((port + $1))" --join "$nodes" --region "$2" --zone "z$1" \
        --round-trip-max 20ms --replace-after 1s 2> "node$1.log" &
}
run() { "$latitude" "$@" --to "127.0.0.1:$port"; }

for index in 0 1 2; do start "$index" eu; done
start 3 ap
outside=$!
eventually run init
eventually run admin keyspace create users --log-only
eventually run put acme/1 personal-data --keyspace users
eventually grep -rq personal-data store3

node=$(run admin nodes | awk '$3 == "ap" { print $1 }')
kill -KILL "$outside"
wait "$outside" 2> /dev/null
# shellcheck disable=SC2317 # `eventually` calls it.
is_replaced() {
    local ranges
    ranges=$(run admin ranges --keyspace users) && [[ $ranges != *" $node"* ]]
}
eventually is_replaced

state=waiting
run admin keyspace home users acme/ eu --survive zone --wait 15s > home.log 2>&1 && state=ready
run admin keyspace home users | grep -q acme/ || { cat home.log >&2; exit 2; }
grep -rq personal-data store3 || exit 2
verdict "waiting, with a copy in ap" "$state, with a copy in ap"
