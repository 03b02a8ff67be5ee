#!/usr/bin/env bash
# Validates the compose file, and runs its services in the image's file system.
# shellcheck source=tests/packages/lib.sh
source "$(dirname "$0")/lib.sh"
# shellcheck source=tests/packages/containers.sh
source "$ROOT/tests/packages/containers.sh"
need_conda docker-compose
need_debian socat

# service NAME FILTER: applies a jq filter to a service.
service() {
    jq -r --arg name "$1" ".services[\$name] | $2" compose.json
}

start_service() {
    spawn "$1" exec_container "$1" "$(service "$1" '{
        args: .command,
        env: (.environment // {} | to_entries | map("\(.key)=\(.value)")),
        mounts: (.volumes // [] | map({key: .target, value: "volume-\(.source)"}) | from_entries)
    }')"
}

up() {
    local name
    for name in init ap us eu; do start_service "$name"; done
    finish init || fail "init exited with $?"
    on host "$LATITUDE" admin status --wait 90s --to "$(published eu)" > status.log 2>&1 ||
        fail "the cluster is not healthy"
}

# published NAME: prints the address of a service on the host.
published() {
    service "$1" '.ports[0] | "\(.host_ip):\(.published)"'
}

# A client on the host. Unlike a container, it cannot resolve the names of the services.
client() {
    nsenter --net --target "${PIDS[network-host]}" "$LATITUDE" "$@"
}

step "docker-compose accepts the file"
docker-compose --file "$ROOT/deploy/docker/compose.yml" config --format json > compose.json ||
    fail "docker-compose rejects the file"
expect 127.0.0.1 jq -r '[.services[].ports[]?.host_ip] | unique | join(",")' compose.json
expect "localhost/latitude:$(version) never" \
    jq -r '[.services[] | "\(.image) \(.pull_policy)"] | unique | join(",")' compose.json

build_image
start_network
for name in $(jq -r '.volumes | keys[]' compose.json); do new_volume "volume-$name"; done
connect init init
for name in eu us ap; do
    connect "$name" "$name"
    spawn "proxy-$name" exec_on host socat \
        "$(service "$name" '.ports[0] | "TCP-LISTEN:\(.published),bind=\(.host_ip),fork,reuseaddr"')" \
        "TCP:$name:$(service "$name" '.ports[0].target')"
done

step "the services form a cluster of three regions"
up

step "the host reads and writes through each published port"
for name in eu us ap; do
    client put "$name" hello --to "$(published "$name")" > /dev/null || fail "the put through $name failed"
    expect hello client get eu --to "$(published "$name")"
    client put "$name-causal" hello --level causal --receipt short --region "$name" --to "$(published "$name")" 2>&1 |
        grep "($name)" > /dev/null || fail "$name did not serve a causal write"
done

step "the data survives \`down\` and \`up\`, with new IP addresses"
for name in eu us ap; do
    stop "$name"
    connect "$name" "$name"
done
up
expect hello client get ap --to "$(published us)"
for name in eu us ap; do stop "$name"; done
