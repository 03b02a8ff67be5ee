# shellcheck shell=bash
# Shared functions of the package tests. A test runs as `SCRIPT RELEASE_DIR`, and starts with:
#
#   # shellcheck source=tests/packages/lib.sh
#   source "$(dirname "$0")/lib.sh"
#
# The test then runs in an empty directory outside the checkout, with these variables:
#
#   ROOT      the checkout
#   RELEASE   the output of `cargo xtask release`
#   SCRATCH   the working directory; removed at the end
#   PORT      the first of 100 ports on 127.0.0.1 that the test may use; PACKAGE_TEST_PORT overrides it
#   ADDRESS   127.0.0.1:$PORT
set -euo pipefail

# fail MESSAGE: ends the test.
fail() {
    echo "FAILED: $*" >&2
    exit 1
}

# step MESSAGE: prints the next check.
step() {
    echo "- $*"
}

# expect EXPECTED COMMAND...: fails unless the command succeeds and prints EXPECTED.
expect() {
    local expected=$1 printed
    shift
    printed=$("$@") || fail "\`$*\` exited with $?"
    [ "$printed" = "$expected" ] || fail "\`$*\` printed '$printed', not '$expected'"
}

# wait_until SECONDS COMMAND...: repeats the command until it succeeds.
wait_until() {
    local limit=$1 deadline=$((SECONDS + $1))
    shift
    until "$@" > "$SCRATCH/wait.out" 2>&1; do
        ((SECONDS < deadline)) || fail "\`$*\` did not succeed in $limit s: $(tail -n 5 "$SCRATCH/wait.out")"
        sleep 0.2
    done
}

# run_each MESSAGE FUNCTION...: runs each function in a subshell, also after a failure. Then it fails if any did.
run_each() {
    local message=$1 check status failed=()
    shift
    for check in "$@"; do
        step "$check"
        # A condition such as `if` would turn off `set -e` inside the function.
        set +e
        (set -e && "$check")
        status=$?
        set -e
        [ $status = 0 ] || failed+=("$check")
    done
    [ ${#failed[@]} = 0 ] || fail "$message: ${failed[*]}"
}

# Prints the commit of the last release.
last_release() {
    grep -oP 'const RELEASES: .* = &\["\K\w+' "$ROOT/xtask/src/upgrade.rs"
}

# export_commit COMMIT DIR [PATH...]: writes the files of a commit into DIR. They get the current time, because cargo
# would take older files for those that it has already compiled.
export_commit() {
    mkdir -p "$2"
    git -C "$ROOT" archive "$1" "${@:3}" | tar x --touch -C "$2"
}

need_root() {
    [ "$(id -u)" = 0 ] || fail "this test needs root"
}

# install_debian PACKAGE: installs a package as root on Debian. Elsewhere it fails and names the package.
install_debian() {
    if [ "$(id -u)" != 0 ] || ! command -v apt-get > /dev/null; then
        fail "$1 is missing; run \`sudo apt-get install $1\`, or the equivalent for this system"
    fi
    step "installing $1"
    apt-get update -qq
    DEBIAN_FRONTEND=noninteractive apt-get install -qq --no-install-recommends --no-upgrade "$1" > /dev/null
}

# need_debian PROGRAM [PACKAGE]: installs the package if the program is missing.
need_debian() {
    command -v "$1" > /dev/null || install_debian "${2:-$1}"
}

# need_conda PROGRAM [PACKAGE]: puts a missing program from conda-forge on PATH. Without micromamba it names the package.
need_conda() {
    local program=$1 package=${2:-$1}
    local prefix=$TOOLS/$package
    command -v "$program" > /dev/null && return
    if [ ! -x "$prefix/bin/$program" ]; then
        command -v micromamba > /dev/null ||
            fail "$program is missing; install it, or install micromamba to get $package from conda-forge"
        step "installing $package into $prefix"
        micromamba create --yes --prefix "$prefix" --override-channels --channel conda-forge "$package" > /dev/null
    fi
    PATH=$PATH:$prefix/bin
}

# Creates the Python environment `venv`.
create_venv() {
    need_debian python3
    # Debian ships `ensurepip`, which `venv` needs, as a separate package.
    python3 -c 'import ensurepip' 2> /dev/null || install_debian python3-venv
    export PIP_DISABLE_PIP_VERSION_CHECK=1
    python3 -m venv venv
}

# check_archive DIR: checks the files of the unpacked archive.
check_archive() {
    local file
    for file in LICENSE THIRD-PARTY completions/{latitude.bash,_latitude,latitude.fish} \
        manual/{index.html,api/latitude_client/index.html}; do
        [ -s "$1/$file" ] || fail "the archive has no $file"
    done
    cmp "$1/latitude" "$RELEASE/latitude" || fail "the archive has a different program"
}

# spawn NAME COMMAND...: starts a program in the background. Its output goes to $SCRATCH/NAME.log.
spawn() {
    local name=$1
    shift
    "$@" >> "$SCRATCH/$name.log" 2>&1 &
    PIDS[$name]=$!
}

# stop NAME: sends SIGTERM, and fails unless the program exits with 0 within 30 s.
stop() {
    local pid=${PIDS[$1]} status=0
    kill -TERM "$pid" || fail "$1 has already exited"
    wait_until 30 has_exited "$pid"
    unset "PIDS[$1]"
    wait "$pid" || status=$?
    [ "$status" = 0 ] || fail "$1 exited with $status after SIGTERM"
}

has_exited() {
    ! kill -0 "$1" 2> /dev/null
}

# In the next functions, LATITUDE... is the command that runs the program: `./latitude`, or `chroot DIR /latitude`.

# start_node LATITUDE...: starts a cluster of one node, named `node`, at $ADDRESS.
start_node() {
    spawn node "$@" start --listen "$ADDRESS" --store store
    # A client waits only briefly while nothing listens, and an emulated node starts slowly.
    wait_until 60 is_listening
}

is_listening() {
    (: < "/dev/tcp/127.0.0.1/$PORT")
}

# put_and_get LATITUDE...: writes the key `greeting` at $ADDRESS, and reads it. The client waits for the node.
put_and_get() {
    "$@" put greeting hello --to "$ADDRESS" --timeout 60s > /dev/null || fail "the put failed"
    get_greeting "$@"
}

# get_greeting LATITUDE...: checks the key that `put_and_get` wrote.
get_greeting() {
    expect hello "$@" get greeting --to "$ADDRESS" --timeout 60s
}

# smoke_test LATITUDE...: start, put, get and SIGTERM.
smoke_test() {
    step "start, put, get, SIGTERM"
    start_node "$@"
    put_and_get "$@"
    stop node
}

# Kills the programs that `spawn` started, and removes $SCRATCH. After a failure it prints the end of each log.
clean_up() {
    local status=$? pid log
    for pid in "${PIDS[@]}"; do
        { kill -KILL "$pid" && wait "$pid"; } 2> /dev/null || true
    done
    if [ "$status" != 0 ]; then
        for log in "$SCRATCH"/*.log; do
            [ ! -s "$log" ] || tail --verbose --lines 20 "$log" >&2
        done
    fi
    cd /
    rm -rf --one-file-system "$SCRATCH"
}

[ -d "${1:-}" ] || fail "usage: $0 RELEASE_DIR"
# The user's settings must not redirect a client or configure a node.
unset "${!LATITUDE_@}"
declare -A PIDS=()
# shellcheck disable=SC2034 # The tests use these variables.
{
    ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
    RELEASE=$(cd "$1" && pwd)
    TOOLS=${XDG_CACHE_HOME:-$HOME/.cache}/latitude/tools
    PORT=${PACKAGE_TEST_PORT:-22200}
    ADDRESS=127.0.0.1:$PORT
    SCRATCH=$(mktemp -d -t latitude-package.XXXXXX)
}
trap clean_up EXIT
trap 'exit 130' INT TERM
cd "$SCRATCH"
