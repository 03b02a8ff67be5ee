#!/usr/bin/env bash
# Runs YCSB's workloads A to F through the binding in benches/ycsb, and the Java program of the gRPC guide.
# shellcheck source=tests/packages/lib.sh
source "$(dirname "$0")/lib.sh"

RECORDS=1000
OPERATIONS=2000
JAR=$SCRATCH/benches/ycsb/target/ycsb.jar

latitude() {
    "$RELEASE/latitude" "$@" --to "$ADDRESS"
}

# ycsb -load|-t WORKLOAD LEVEL: fails unless every operation succeeds. YCSB compares each field that it reads.
ycsb() {
    java -jar "$JAR" "$1" -db latitude.ycsb.Binding -P "benches/ycsb/workloads/$2" -threads 8 -p dataintegrity=true \
        -p "latitude.to=$ADDRESS" -p "latitude.level=$3" -p "table=$3" \
        -p "recordcount=$RECORDS" -p "operationcount=$OPERATIONS" > report 2> ycsb.log
    expect "" sed -n '/Return=/{/Return=OK/!p}' report
}

# Prints the number of successful operations in the last report.
successes() {
    awk -F ', ' '$2 == "Return=OK" && $1 != "[VERIFY]" { sum += $3 } END { print sum + 0 }' report
}

step "build"
export_commit HEAD . proto benches/ycsb
mvn --batch-mode --quiet --file benches/ycsb package

# The adversary loses replies, so the client must retry.
spawn node "$RELEASE/latitude" start --listen "$ADDRESS" --store store --adversary
wait_until 60 is_listening

step "the program of the guide"
awk '/^```/ { inside = /java/; next } inside' "$ROOT/docs/guide/grpc.md" > Example.java
expect $'hello\n500\nKEY_EMPTY' java -cp "$JAR" Example.java "$ADDRESS" 2> example.log

for level in strict causal; do
    latitude admin keyspace create "$level" --type map > /dev/null
    # Scans must cross the bound of a range.
    latitude admin range split user5 --keyspace "$level" > /dev/null
    step "load at $level"
    ycsb -load a "$level"
    expect "$RECORDS" successes
    expect "$RECORDS" latitude count --keyspace "$level" --level strict
    # At causal, a thread need not see the record that another has just inserted.
    workloads=(a b c f e)
    [ "$level" = causal ] || workloads+=(d)
    for workload in "${workloads[@]}"; do
        step "workload $workload at $level"
        ycsb -t "$workload" "$level"
        (($(successes) >= OPERATIONS)) || fail "operations are missing: $(cat report)"
    done
done
stop node
