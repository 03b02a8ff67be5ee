#!/bin/bash
# `put --keep-expiry` undoes a causal touch that another session has just made at another node. The put keeps the expiry
# that the leader knows, and then wins over the touch by its later timestamp. A cut makes the miss certain.
# shellcheck source=tests/known-faults/lib.sh
source "$(dirname "$0")/lib.sh"

port=${PORT:-21410}
# The nodes of a fixture are in us, eu and ap, in this order.
us() { "$latitude" "$@" --to "127.0.0.1:$port" --region us --timeout 20s; }
ap() { "$latitude" "$@" --to "127.0.0.1:$((port + 2))" --region ap --timeout 20s; }
# Reads the next line of the playground, which must have this field.
expect() {
    local line
    read -r -t 180 line <&"${playground[0]}"
    [[ $line == *"\"$1\":"* ]] || { echo "the set-up failed: the playground printed '$line'" >&2; exit 2; }
}
tell() { echo "$*" >&"${playground[1]}"; expect ok; }

coproc playground { exec "$latitude" playground --fixture --port "$port"; }
expect urls
us put login ada --ttl 1h > /dev/null || exit 2
eventually ap get login --level causal
# A causal read in a cut can fail for a row that arrived just before it.
sleep 5

tell cut ap
ap touch login --ttl 30d --level causal --session toucher || exit 2
us put login grace --keep-expiry > /dev/null || exit 2
tell heal

# A strict read in the session of the touch waits for its fold.
eventually ap ttl login --level strict --session toucher
seconds=$(ap ttl login --level strict --session toucher) || exit 2
[[ $seconds =~ ^[0-9]+$ ]] || exit 2
left="30 days"
((seconds <= 3600)) && left="an hour"
verdict "the key expires in 30 days" "the key expires in $left"
