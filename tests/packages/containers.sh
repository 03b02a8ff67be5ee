# shellcheck shell=bash
# Runs the image without a container engine, for image.sh, compose.sh and chart.sh. Source it after lib.sh.
#
# A container is a process in a chroot of the image, with its own network and mount namespaces. A bridge in the
# namespace `host` connects the containers. Nothing reaches this machine's network, and every namespace ends with its
# processes.

need_root
need_debian buildah
need_debian jq
need_debian ip iproute2
# buildah does not start without its network helper, which is not on PATH.
[ -x /usr/lib/podman/netavark ] || [ -x /usr/libexec/podman/netavark ] || install_debian netavark

LATITUDE=$RELEASE/latitude
# The last byte of the last IP address in use, and the address of each namespace.
LAST_IP=1
declare -A IPS=([host]=10.74.0.1)

# Builds the image. Its file system is then in `rootfs`, and its configuration in `image.json`.
build_image() {
    step "build the image"
    local buildah=(buildah --root "$SCRATCH/storage" --runroot "$SCRATCH/run" --storage-driver vfs) manifest layer
    "${buildah[@]}" build --pull-never ${BUILD_PLATFORM:+--platform "$BUILD_PLATFORM"} --tag "dir:$SCRATCH/image" \
        "$RELEASE/image" > build.log 2>&1 || fail "buildah could not build $RELEASE/image"
    manifest=image/manifest.json
    jq .config "image/$(jq -r '.config.digest | ltrimstr("sha256:")' $manifest)" > image.json
    mkdir -m 755 rootfs
    for layer in $(jq -r '.layers[].digest | ltrimstr("sha256:")' $manifest); do
        tar --extract --numeric-owner --file "image/$layer" --directory rootfs
    done
    rm -rf image storage run build.log
    # An engine adds these mount points.
    mkdir -p rootfs/{proc,certs}
    touch rootfs/etc/hosts
}

# on NAME COMMAND...: runs a program of this machine in the network namespace NAME, with the containers' host names.
on() {
    (exec_on "$@")
}

# Like `on`, but replaces the shell, as `spawn` requires.
exec_on() {
    # shellcheck disable=SC2016 # The inner shell expands the arguments.
    exec nsenter --net --target "${PIDS[network-$1]}" unshare --mount \
        sh -ec 'mount --bind "$0" /etc/hosts; exec env no_proxy="*" NO_PROXY="*" "$@"' "$SCRATCH/hosts" "${@:2}"
}

new_namespace() {
    spawn "network-$1" unshare --net sleep infinity
    wait_until 10 grep -qx sleep "/proc/${PIDS[network-$1]}/comm"
    on "$1" ip link set lo up
}

start_network() {
    echo '127.0.0.1 localhost' > hosts
    chmod 644 hosts
    new_namespace host
    on host ip link add name bridge0 up type bridge
    on host ip address add "${IPS[host]}/24" dev bridge0
}

# connect NAME [HOST_NAME...]: gives NAME a new IP address on the bridge. Its host names resolve from now on.
connect() {
    local name=$1 others
    if [ -z "${IPS[$name]:-}" ]; then
        new_namespace "$name"
        on host ip link add name "veth$LAST_IP" up master bridge0 type veth \
            peer name eth0 netns "${PIDS[network-$name]}"
        on "$name" ip link set eth0 up
    fi
    LAST_IP=$((LAST_IP + 1))
    IPS[$name]=10.74.0.$LAST_IP
    on "$name" ip -4 address flush dev eth0
    on "$name" ip address add "${IPS[$name]}/24" dev eth0
    # The containers have this file mounted, so it must keep its inode.
    others=$(grep -v " # $name\$" hosts)
    printf '%s\n' "$others" "${IPS[$name]} ${*:2} # $name" > hosts
}

# exec_container NAME SPEC: replaces the shell with a container in the network namespace NAME. Its root is read-only.
# SPEC is JSON, and each field is optional:
#
#   {"args": ["start"], "env": ["NAME=VALUE"], "user": "UID:GID", "mounts": {"/target": "source"}}
exec_container() {
    local script
    script=$(jq -r --argjson spec "$2" '
        "mount --bind -o ro rootfs rootfs",
        "mount -t proc proc rootfs/proc",
        "mount --bind hosts rootfs/etc/hosts",
        ($spec.mounts // {} | to_entries[] | @sh "mount --bind \(.value) rootfs\(.key)"),
        @sh "exec env -i \(.Env + $spec.env) \"$(command -v chroot)\" --userspec \($spec.user // .User) rootfs \(
            .Entrypoint + ($spec.args // .Cmd))"' image.json)
    exec_on "$1" sh -ec "$script"
}

# new_volume DIR: creates a volume as Docker does, with the owner and mode of the image's data directory.
new_volume() {
    cp -a rootfs/var/lib/latitude "$1"
}

# finish NAME: waits up to 90 s for a program that `spawn` started, and returns its exit code.
finish() {
    local pid=${PIDS[$1]}
    wait_until 90 has_exited "$pid"
    unset "PIDS[$1]"
    wait "$pid"
}

# refused MESSAGE COMMAND...: fails unless the command fails and prints MESSAGE.
refused() {
    local message=$1 printed
    shift
    if printed=$("$@" 2>&1); then fail "\`$*\` succeeded"; fi
    [[ $printed == *"$message"* ]] || fail "\`$*\` printed '$printed', without '$message'"
}

# The version of the release, such as 0.4.0.
version() {
    "$LATITUDE" --version | awk 'NR == 1 { print $2 }'
}
