#!/usr/bin/env bash
# Installs the chart on a real Kubernetes API server, and forms a cluster from the objects that the server stores. No
# kubelet or controller runs: this script starts the containers, mounts the Secrets, and sends the probes.
# shellcheck source=tests/packages/lib.sh
source "$(dirname "$0")/lib.sh"
# shellcheck source=tests/packages/containers.sh
source "$ROOT/tests/packages/containers.sh"
need_conda helm kubernetes-helm
need_conda kube-apiserver kubernetes-server
need_conda kubectl kubernetes-client
need_conda etcd
need_debian curl
need_debian openssl

CHART=$ROOT/deploy/helm/latitude
DOMAIN=shop.svc.cluster.local
PODS=(db-eu-0 db-eu-1 db-us-0 db-ap-0)
# Keep the tools away from the user's clusters and caches.
unset "${!HELM_@}" "${!XDG_@}"
export HOME=$SCRATCH KUBECONFIG=$SCRATCH/kubeconfig

start_api_server() {
    local etcd=http://127.0.0.1:$((PORT + 1)) token
    token=$(openssl rand -hex 16)
    echo "$token,admin,admin,system:masters" > tokens.csv
    openssl genrsa -out accounts.key 2048 2> /dev/null
    spawn etcd exec_on host etcd --data-dir etcd --listen-client-urls "$etcd" --advertise-client-urls "$etcd" \
        --listen-peer-urls "http://127.0.0.1:$((PORT + 2))"
    spawn api-server exec_on host kube-apiserver --etcd-servers "$etcd" --cert-dir api --token-auth-file tokens.csv \
        --bind-address 127.0.0.1 --advertise-address 127.0.0.1 --secure-port "$PORT" --endpoint-reconciler-type none \
        --service-cluster-ip-range 10.75.0.0/24 --service-account-issuer "https://$ADDRESS" \
        --service-account-key-file accounts.key --service-account-signing-key-file accounts.key
    {
        kubectl config set-cluster test --server "https://$ADDRESS" --certificate-authority api/apiserver.crt
        kubectl config set-credentials admin --token "$token"
        kubectl config set-context test --cluster test --user admin --namespace shop
        kubectl config use-context test
    } > /dev/null
    wait_until 120 on host kubectl get --raw /readyz
    {
        on host kubectl create namespace shop
        on host kubectl label namespace shop pod-security.kubernetes.io/enforce=restricted
        on host kubectl create serviceaccount default
    } > /dev/null
}

# helm_with_values COMMAND [FLAG...]: the release `db`, with two nodes in eu.
helm_with_values() {
    on host helm "$1" db "$CHART" --set image.repository=localhost/latitude \
        --set-json 'regions=[{"name":"eu","nodes":2},{"name":"us","nodes":1},{"name":"ap","nodes":1}]' "${@:2}"
}

# Writes NAME.json for each pod that the controllers would create.
write_pods() {
    local pod
    on host kubectl get statefulsets,jobs --output json | jq -c '.items[] | . as $owner
        | if .kind == "Job" then "init" else "\(.metadata.name)-\(range(.spec.replicas))" end
        | . as $name | $owner.spec.template + {apiVersion: "v1", kind: "Pod"}
        | .metadata.name = $name | .spec.hostname = $name | .spec.subdomain = $owner.spec.serviceName
        | .spec.volumes += [$owner.spec.volumeClaimTemplates[]?.metadata
            | {name, persistentVolumeClaim: {claimName: "\(.name)-\($name)"}}]' > pods.json
    for pod in init "${PODS[@]}"; do
        jq -es --arg name "$pod" '.[] | select(.metadata.name == $name)' pods.json > "$pod.json" ||
            fail "no pod is named $pod"
    done
}

# selected KIND/NAME: prints the pods that a Service or a disruption budget selects.
selected() {
    local selector
    selector=$(on host kubectl get "$1" --output json |
        jq -r '.spec.selector | .matchLabels // . | to_entries | map("\(.key)=\(.value)") | join(",")')
    on host kubectl get pods --selector "$selector" --output 'jsonpath={.items[*].metadata.name}'
}

# make_volume POD NAME: creates the pod's volume in volumes/POD/NAME, with the owner and modes that a kubelet sets.
make_volume() {
    local directory=volumes/$1/$2 volume secret key
    [ ! -d "$directory" ] || return 0
    mkdir -p "$directory"
    volume=$(jq --arg name "$2" '.spec.volumes[] | select(.name == $name)' "$1.json")
    secret=$(jq -r '.secret.secretName // empty' <<< "$volume")
    if [ -n "$secret" ]; then
        on host kubectl get secret "$secret" --output json > secret.json
        for key in $(jq -r '.data | keys[]' secret.json); do
            jq -r --arg key "$key" '.data[$key]' secret.json | base64 --decode > "$directory/$key"
        done
        chmod "$(printf %o "$(jq .secret.defaultMode <<< "$volume")")" "$directory"/*
    else
        # A new ext4 volume is not empty.
        mkdir "$directory/lost+found"
        chmod -R 2770 "$directory"
    fi
    chgrp -R "$(jq '.spec.securityContext.fsGroup // 0' "$1.json")" "$directory"
}

# start_pod POD: starts the pod's container at a new IP address. A region's Service leads to its first pod.
start_pod() {
    local name names=()
    for name in $(jq -r '.spec.volumes[].name' "$1.json"); do make_volume "$1" "$name"; done
    [ "$1" = init ] || names+=("$1.$(jq -r .spec.subdomain "$1.json").$DOMAIN")
    [[ $1 != *-0 ]] || names+=("${1%-0}.$DOMAIN")
    connect "$1" "${names[@]}"
    spawn "$1" exec_container "$1" "$(jq '. as $pod | .spec.containers[0]
        | (.env // [] | map(.value //= (.valueFrom.fieldRef.fieldPath as $path | $pod | getpath($path / ".")))) as $env
        | {
            args: (.args | map(gsub("\\$\\((?<name>\\w+)\\)"; ($env | from_entries)[.name]))),
            env: ($env | map("\(.name)=\(.value)")),
            user: ($pod.spec.securityContext | "\(.runAsUser):\(.runAsGroup)"),
            mounts: (.volumeMounts | map({key: .mountPath, value: "volumes/\($pod.metadata.name)/\(.name)"})
                | from_entries)
        }' "$1.json")"
}

# Waits for the Job to succeed, and restarts its container as its `restartPolicy` requires.
finish_job() {
    local attempt
    expect OnFailure jq -r .spec.restartPolicy init.json
    for attempt in 1 2 3; do
        ((attempt == 1)) || start_pod init
        if finish init; then return; fi
    done
    fail "the Job failed three times"
}

# probe KIND POD: sends the pod's startup, liveness or readiness probe. Like a kubelet, it connects to the pod's IP
# address, and neither verifies nor presents a certificate.
probe() {
    local url
    url=$(jq -r --arg probe "$1Probe" --arg ip "${IPS[$2]}" '.spec.containers[0] | .[$probe].httpGet as $get
        | (.ports[] | select(.name == $get.port).containerPort) as $port
        | "\($get.scheme | ascii_downcase)://\($ip):\($port)\($get.path)"' "$2.json")
    on "$2" curl --fail --silent --show-error --insecure --max-time 5 "$url"
}

# client FROM REGION ARGS...: runs the program in the namespace FROM, as `root`, against a region's Service.
client() {
    on "$1" "$LATITUDE" "${@:3}" --region "$2" --to "db-$2.$DOMAIN:7400" --ca certs/ca.crt --cert certs/client.root.crt
}

wait_for_cluster() {
    local pod status
    for pod in "${PODS[@]}"; do wait_until 60 probe readiness "$pod"; done
    status=$(client host eu admin status --wait 2m 2>&1) || fail "the cluster is not healthy: $status"
    [[ $status == *"healthy: ${#PODS[@]} nodes"* ]] || fail "the cluster does not have ${#PODS[@]} nodes: $status"
}

has_no_leader() {
    [[ $(on "$1" curl --silent --insecure --write-out '%{http_code}' https://127.0.0.1:7400/readyz) == *503 ]]
}

stop_pods() {
    local pod
    for pod in "${PODS[@]}"; do stop "$pod"; done
}

build_image
start_network

step "helm accepts the chart, and rejects wrong values"
helm lint --strict --set image.repository=localhost/latitude "$CHART" > lint.log 2>&1 || fail "helm lint failed"
refused 'set image.repository' helm template db "$CHART"
refused regoins helm_with_values template --set regoins=eu
refused 'more than 52 characters' helm template "$(printf 'a%.0s' {1..50})" "$CHART" --set image.repository=x

step "the API server accepts the chart with default and with all values, and rejects a wrong field"
start_api_server
validate=(on host kubectl create --dry-run=server --validate=strict --warnings-as-errors --filename)
helm template db "$CHART" --set image.repository=localhost/latitude > default.yaml
helm_with_values template --set-json 'image.pullSecrets=["pull"],tolerations=[{"key":"db","operator":"Exists"}]' \
    --set 'image.tag=test,regionLabel=,storage.className=ssd,extraArgs={--round-trip-max=250ms}' \
    --set certificates.nodeSecret=a,certificates.rootSecret=b,clusterDomain=cluster.test,ipv6=true > all.yaml
grep -qF -- '--listen=[::]:7400' all.yaml || fail "the nodes do not listen on IPv6"
sed s/podManagementPolicy/podManagmentPolicy/ default.yaml > wrong.yaml
for file in default.yaml all.yaml; do "${validate[@]}" $file > /dev/null || fail "the API server rejects $file"; done
refused 'unknown field "spec.podManagmentPolicy"' "${validate[@]}" wrong.yaml

step "helm installs the chart, and the commands that it prints create the Secrets"
helm_with_values install > notes.txt || fail "helm install failed"
grep '^    ' notes.txt | PATH=$RELEASE:$PATH on host bash -e > notes.log 2>&1 || fail "the printed commands failed"

step "the pods meet the Pod Security Standard \`restricted\`, and the selectors match them"
write_pods
on host kubectl create --filename pods.json > /dev/null || fail "the API server rejects the pods"
expect "localhost/latitude:$(version)" jq -rs 'map(.spec.containers[].image) | unique | join(",")' pods.json
expect 'db-ap-0 db-eu-0 db-eu-1 db-us-0' selected service/db
expect 'db-ap-0 db-eu-0 db-eu-1 db-us-0' selected poddisruptionbudget/db
expect 'db-eu-0 db-eu-1' selected service/db-eu
# `start_pod` relies on the first two settings. Without the third, an upgrade would restart all regions at once.
expect true on host kubectl get service db --output 'jsonpath={.spec.publishNotReadyAddresses}'
expect 'Parallel OnDelete' on host kubectl get statefulset db-eu \
    --output 'jsonpath={.spec.podManagementPolicy} {.spec.updateStrategy.type}'

step "helm upgrades to another image"
helm_with_values upgrade --set image.tag=next > /dev/null || fail "helm upgrade failed"

step "the nodes start first: they are alive, but not ready until the Job has run"
for pod in "${PODS[@]}"; do
    start_pod "$pod"
    wait_until 60 probe startup "$pod"
    probe liveness "$pod" > /dev/null || fail "$pod is not alive"
    refused 503 probe readiness "$pod"
done
start_pod init
finish_job
wait_for_cluster
stop_pods
rm -rf volumes

step "the Job starts first, before any name resolves, and the nodes follow in reverse order"
for pod in "${PODS[@]}"; do connect "$pod"; done
for pod in init db-ap-0 db-us-0 db-eu-1 db-eu-0; do
    start_pod "$pod"
    sleep 2
done
finish_job
wait_for_cluster

step "clients need a certificate"
client host eu put greeting hello > /dev/null || fail "the put failed"
expect hello client host ap get greeting
refused UNAUTHENTICATED on host "$LATITUDE" get greeting --to "db-us.$DOMAIN:7400" --ca certs/ca.crt
refused 'speaks TLS' on host "$LATITUDE" get greeting --to "db-us.$DOMAIN:7400" --timeout 2s

step "a region that is cut off stays ready, and accepts causal writes"
on db-ap-0 ip link set eth0 down
wait_until 60 has_no_leader db-ap-0
probe readiness db-ap-0 > /dev/null || fail "db-ap-0 is not ready while it is cut off"
client db-ap-0 ap put alone yes --level causal > /dev/null || fail "the causal put failed"
on db-ap-0 ip link set eth0 up
wait_for_cluster

step "a pod returns at a new IP address, and a second run of the Job changes nothing"
stop db-eu-0
start_pod db-eu-0
start_pod init
finish_job
wait_for_cluster
expect hello client host eu get greeting

step "a pod that has lost its volume joins the old cluster, even while the Job runs against it"
stop db-eu-0
rm -rf volumes/db-eu-0
start_pod db-eu-0
start_pod init
finish_job
wait_until 60 probe readiness db-eu-0
expect hello client host eu get greeting
stop_pods
