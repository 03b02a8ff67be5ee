#!/bin/bash
# A node sends fewer bytes to another region if a value repeats an earlier one of its keyspace, and TLS does not hide
# sizes. No metric counts the bytes of replicated writes, so the script compares the snapshots of two keyspaces.
# shellcheck source=tests/known-faults/lib.sh
source "$(dirname "$0")/lib.sh"

port=${PORT:-21320}
eu=127.0.0.1:$port us=127.0.0.1:$((port + 1))
count=32 size=4096
run() { "$latitude" "$@" --to "$eu"; }
start() { "$latitude" start --store "$1" --region "$1" --listen "$2" --join "$eu,$us" 2> "$1.log" & }
sent_bytes() {
    curl --silent --show-error --fail --noproxy '*' "http://$eu/metrics" |
        awk '$1 == "latitude_sent_snapshot_bytes_total" { printf "%d\n", $2; found = 1 } END { exit !found }'
}
# shellcheck disable=SC2317 # `eventually` calls it.
has_left_eu() {
    local ranges
    ranges=$(run admin ranges --keyspace "$1") && [[ $ranges != *" ${eu_node}g"* ]]
}
# Moves a keyspace to us, and prints the bytes that eu has sent for that.
cost_of() {
    local before after
    before=$(sent_bytes) || exit 2
    run admin keyspace set "$1" --place us=1 > /dev/null || exit 2
    eventually has_left_eu "$1"
    after=$(sent_bytes) || exit 2
    echo $((after - before))
}

start eu "$eu"
start us "$us"
eventually run init
for keyspace in fresh repeated; do
    eventually run admin keyspace create "$keyspace" --place eu=1 --if-not-exists
done
eu_node=$(run admin nodes | awk '$3 == "eu" { print $1 }')
[ -n "$eu_node" ] || exit 2

head -c "$size" /dev/urandom > first
for ((key = 0; key < count; key++)); do
    head -c "$size" /dev/urandom > next
    eventually run put "$key" --file next --keyspace fresh
    eventually run put "$key" --file first --keyspace repeated
done

fresh=$(cost_of fresh) && repeated=$(cost_of repeated) || exit 2
echo "sent to us: $fresh bytes for fresh values, $repeated bytes for repeated ones"
# Random values do not shrink, so smaller numbers mean that the counter has missed a transfer.
((fresh >= count * size && repeated >= size)) || exit 2
cost="about as much"
((repeated * 2 < fresh)) && cost="less than half"
verdict "repeated values cost about as much" "repeated values cost $cost"
