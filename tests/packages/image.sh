#!/usr/bin/env bash
# Builds the image, and runs its file system as its user, with TLS.
# shellcheck source=tests/packages/lib.sh
source "$(dirname "$0")/lib.sh"
# shellcheck source=tests/packages/containers.sh
source "$ROOT/tests/packages/containers.sh"

build_image
start_network

step "the image has the release's program, and the licences of its libraries"
cmp "$LATITUDE" rootfs/usr/bin/latitude || fail "the image has another program"
for file in latitude/{LICENSE,THIRD-PARTY} latitude/LIBRARIES libc6/copyright ../common-licenses/LGPL-2.1; do
    [ -s "rootfs/usr/share/doc/$file" ] || fail "the image lacks /usr/share/doc/$file"
done

step "the image has CA certificates for buckets and webhooks, and /tmp for salvage"
grep -q 'BEGIN CERTIFICATE' rootfs/etc/ssl/certs/ca-certificates.crt || fail "the image lacks CA certificates"
expect 65532 stat --format %u rootfs/tmp

step "the default command runs without root, and listens only inside its container"
connect node node.test
connect client
new_volume store
spawn node exec_container node '{"mounts": {"/var/lib/latitude": "store"}}'
on node "$LATITUDE" put greeting hello --to 127.0.0.1:7400 --timeout 60s > /dev/null || fail "the put failed"
expect 65532 stat --format %u "/proc/${PIDS[node]}"
refused 'nothing listens' on client "$LATITUDE" get greeting --to node.test:7400 --timeout 1s
stop node

step "a new container serves the same store with TLS, to a client that also runs in the image"
{
    "$LATITUDE" certs init
    "$LATITUDE" certs node node.test --out node-certs
    "$LATITUDE" certs client root --out client-certs
} > certs.log 2>&1
chown -R 65532:65532 node-certs client-certs
spawn node exec_container node '{
    "args": ["start", "--certs=/certs", "--listen=0.0.0.0:7400", "--advertise=node.test:7400"],
    "mounts": {"/var/lib/latitude": "store", "/certs": "node-certs"}
}'

client() {
    local spec
    spec=$(jq -n '{args: $ARGS.positional, mounts: {"/certs": "client-certs"}}' --args -- \
        "$@" --to node.test:7400 --ca /certs/ca.crt --timeout 60s)
    (exec_container client "$spec")
}
expect hello client get greeting --cert /certs/client.root.crt
client put greeting bonjour --cert /certs/client.root.crt > /dev/null || fail "the put over TLS failed"
expect bonjour client get greeting --cert /certs/client.root.crt
refused UNAUTHENTICATED client get greeting
stop node
