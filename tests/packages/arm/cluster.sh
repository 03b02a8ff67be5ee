#!/usr/bin/env bash
# Runs one ARM node and two x86-64 nodes in a cluster with TLS. Each node has a region of its own.
# shellcheck source=tests/packages/arm/lib.sh
source "$(dirname "$0")/lib.sh"

need_x86
need_debian jq
declare -A addresses=([arm]=$ADDRESS [eu]=127.0.0.1:$((PORT + 1)) [us]=127.0.0.1:$((PORT + 2)))
all=$(IFS=, && echo "${addresses[*]}")

# start_in REGION LATITUDE...
start_in() {
    spawn "$1" "${@:2}" start --region "$1" --store "$1" --listen "${addresses[$1]}" --join "$all" --certs node \
        --rebalance false
}

# from REGION ARGUMENT...: runs a client in a region. It is the x86-64 program, because an emulated one takes seconds.
from() {
    "$X86" "${@:2}" --region "$1" --to "${addresses[$1]}" --timeout 60s
}

# serves REGION LEVEL KEY VALUE: succeeds if the node of that region serves the value from its own replica.
serves() {
    from "$1" get "$3" --keyspace mixed --level "$2" --receipt short 2>&1 | tee get.out
    grep -qxF "$4" get.out && grep -q "^$2 from n. ($1)" get.out
}

lead_from() {
    local range node
    range=$(from eu admin ranges --keyspace mixed --output json | jq -r .range)
    node=$(from eu admin nodes --output json | jq -r "select(.region == \"$1\").node")
    from eu admin range transfer-leader "$range" --to-node "$node" >> client.log
}

step "form the cluster, with certificates from the ARM program"
{
    "${ARM[@]}" certs init
    "${ARM[@]}" certs node 127.0.0.1 --out node
    "${ARM[@]}" certs client root
} > client.log 2>&1
start_in arm "${ARM[@]}"
start_in eu "$X86"
start_in us "$X86"
export LATITUDE_CA=certs/ca.crt LATITUDE_CERT=certs/client.root.crt
{
    "$X86" init --to "$ADDRESS" --wait 2m
    from eu admin keyspace create mixed --ranges 1 --place arm=1,eu=1,us=1
    from eu admin status --wait 3m
} >> client.log

for leader in arm eu; do
    step "all four levels, in both directions, with the leader in the region $leader"
    lead_from "$leader"
    for level in strict sequential causal eventual; do
        for pair in arm:us us:arm; do
            writer=${pair%:*} reader=${pair#*:}
            # C's `char` is signed on x86-64 and unsigned on ARM, so the key has bytes above 127.
            key=$level/é/$writer value=led-by-$leader
            from "$writer" put "$key" "$value" --keyspace mixed --level "$level" >> client.log
            if [ "$level" = strict ]; then
                expect "$value" from "$reader" get "$key" --keyspace mixed --level strict
            else
                wait_until 60 serves "$reader" "$level" "$key" "$value"
            fi
        done
    done
done

step "the ARM node is killed, and catches up with 2,000 rows"
{ kill -KILL "${PIDS[arm]}" && wait "${PIDS[arm]}"; } 2> /dev/null || true
seq 2000 | jq -c '{key: "row/\(.)", value: ("\(.)-" * 200)}' > rows.jsonl
from eu import rows.jsonl --keyspace mixed >> client.log 2>&1
start_in arm "${ARM[@]}"
from eu admin status --wait 3m >> client.log
expect 2008 from arm count --keyspace mixed --level sequential

step "the replicas have equal checksums"
client admin audit --wait 2m || fail "the audit exited with $?"
for region in "${!addresses[@]}"; do stop "$region"; done
