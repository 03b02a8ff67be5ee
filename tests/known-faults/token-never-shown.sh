#!/bin/bash
# A change of a user waits 4 s for a node that does not answer. With a shorter `--timeout`, the command fails although
# its token was created, and nobody ever sees that token.
# shellcheck source=tests/known-faults/lib.sh
source "$(dirname "$0")/lib.sh"

port=${PORT:-21430}
nodes=127.0.0.1:$port,127.0.0.1:$((port + 1)),127.0.0.1:$((port + 2))
run() { "$latitude" "$@" --to "127.0.0.1:$port" --ca certs/ca.crt --cert certs/client.root.crt; }

{ "$latitude" certs init && "$latitude" certs client root; } > certs.log 2>&1 || exit 2
for index in 0 1 2; do
    "$latitude" certs node 127.0.0.1 --out "node$index" >> certs.log 2>&1 || exit 2
    "$latitude" start --certs "node$index" --store "store$index" --listen "127.0.0.1:$((port + index))" --join "$nodes" \
        2> "node$index.log" &
done
silent=$!
eventually run init
eventually run admin user create shop

kill -STOP "$silent"
# The paused node may have been a leader.
eventually run admin user list
token=$(run admin user set shop --token --timeout 3s)
kill -CONT "$silent"
run admin user list --output json | grep -q '"token_ids":\[[^]]' || exit 2
state=shown
[ -n "$token" ] || state="not shown"
verdict "created, shown" "created, $state"
