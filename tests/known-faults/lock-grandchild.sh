#!/bin/bash
# If `latitude lock` and its supervisor both get SIGKILL, Linux kills the command, but not the command's children.
# They run on after the lock has passed to the next holder.
# shellcheck source=tests/known-faults/lib.sh
source "$(dirname "$0")/lib.sh"

to=127.0.0.1:${PORT:-21220}
"$latitude" start --listen "$to" 2> node.log &
eventually "$latitude" lock job --to "$to" -- true

# shellcheck disable=SC2016
"$latitude" lock job --ttl 4s --to "$to" -- sh -c 'sleep 50 & echo $PPID $! > pids; wait' &
holder=$!
eventually test -s pids
read -r supervisor grandchild < pids
# The pause keeps the holder from noticing that the supervisor dies first.
kill -STOP "$holder"
kill -KILL "$supervisor" "$holder"

"$latitude" lock job --wait 30s --to "$to" -- true || exit 2
state=stopped
if grep -qs '^State:.[^Z]' "/proc/$grandchild/status"; then
    state=running
    kill "$grandchild"
fi
verdict stopped "$state"
