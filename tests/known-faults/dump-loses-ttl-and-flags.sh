#!/bin/bash
# `import` drops the flags of a Consul key. It also stores the TTL attribute of a DynamoDB item as data, so the item
# never expires. The dump does not say which attribute that is.
# shellcheck source=tests/known-faults/lib.sh
source "$(dirname "$0")/lib.sh"

to=127.0.0.1:${PORT:-21420}
run() { "$latitude" "$@" --to "$to"; }

"$latitude" start --listen "$to" 2> node.log &
eventually run put ready 1

echo '[{"key":"config","flags":4242,"value":"Q29uc3Vs"}]' > consul.json
run import consul.json --base64 value || exit 2
flags=dropped
run export --prefix config 2> /dev/null | grep -q 4242 && flags=kept

printf '{"Item":{"pk":{"S":"login"},"ttl":{"N":"%s"}}}\n' "$(($(date +%s) + 3))" > dynamodb.json
run import dynamodb.json --rows Item --untag dynamodb --key-column pk || exit 2
sleep 5
item=expired
run get login > /dev/null 2>&1 && item=present

verdict "flags kept, item expired" "flags $flags, item $item"
