#!/bin/bash
# Work that a daemon does for a command, as with `docker run`, goes on after the lock has passed to the next holder.
# The supervisor stops only the command's descendants, and of those only the ones that its user may signal.
# shellcheck source=tests/known-faults/lib.sh
source "$(dirname "$0")/lib.sh"

to=127.0.0.1:${PORT:-21410}
"$latitude" start --listen "$to" 2> node.log &
eventually "$latitude" lock job --to "$to" -- true

# The daemon starts a job when a client asks for it.
mkfifo requests
(read -r < requests && touch started && exec sleep 50) &
job=$!
"$latitude" lock job --ttl 4s --to "$to" -- sh -c 'echo run > requests; exec sleep 50' &
holder=$!
eventually test -e started
kill -KILL "$holder"

"$latitude" lock job --wait 30s --to "$to" -- true || exit 2
state=stopped
grep -qs '^State:.[^Z]' "/proc/$job/status" && state=running
verdict stopped "$state"
