#!/usr/bin/env bash
# Opens the sample stores of earlier releases, which x86-64 wrote. Both programs must serve the same rows.
# shellcheck source=tests/packages/arm/lib.sh
source "$(dirname "$0")/lib.sh"

need_x86
need_debian jq

# dump FILE LATITUDE...: starts a node on `store`, and writes the rows of all keyspaces.
dump() {
    local file=$1 keyspace keyspaces connection=(--to "$ADDRESS" --timeout 60s)
    start_node "${@:2}"
    "$X86" admin status --wait 2m "${connection[@]}" > status.log
    keyspaces=$("$X86" admin keyspace list --output json "${connection[@]}" | jq -r .keyspace)
    for keyspace in $keyspaces; do
        # The strict scan waits until the log is applied. The eventual scan adds the writes that are not folded yet.
        "$X86" scan --all --keyspace "$keyspace" --level strict "${connection[@]}" > /dev/null
        "$X86" scan --all --keyspace "$keyspace" --level eventual "${connection[@]}"
    done > "$file"
    stop node
}

for sample in "$ROOT"/tests/tests/released/store-*; do
    step "${sample##*/}"
    cp -r "$sample" store
    dump x86.rows "$X86"
    [ -s x86.rows ] || fail "the sample has no rows"
    rm -r store

    cp -r "$sample" store
    dump arm.rows "${ARM[@]}"
    diff x86.rows arm.rows > diff.log || fail "ARM serves other rows"
    dump back.rows "$X86"
    diff x86.rows back.rows > diff.log || fail "x86-64 serves other rows after ARM has written to the store"
    rm -r store
done
