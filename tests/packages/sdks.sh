#!/usr/bin/env bash
# Runs the SDK tests of the last release against the new program: with that release's SDKs, and with those of this commit.
#
#   sdks.sh RELEASE_DIR [python|typescript|go|rust|all [old|new]]
#
# Each accepted failure has a patch in sdks/, which gives the reason, names the tests in `Fails:` lines, and corrects
# them. With the new SDKs, exactly these tests must fail, and they must pass with the patches. So an accepted failure
# hides no later assertion. Languages after a test's name limit the failure to their SDKs. A patch with the line
# `Also with the old SDKs.` counts for those too. One with `Fails: build` is applied first: the tests need it to compile
# or to connect, or it corrects a unit test of Go.
# shellcheck source=tests/packages/lib.sh
source "$(dirname "$0")/lib.sh"
shopt -s nullglob

SDK=${2:-all}
[[ $SDK =~ ^(python|typescript|go|rust|all)$ && ${3:-} =~ ^(old|new|)$ ]] ||
    fail "usage: $0 RELEASE_DIR [python|typescript|go|rust|all [old|new]]"
RELEASED=$(last_release)
PATCHES=("$ROOT"/tests/packages/sdks/*.patch)
SOURCES=(sdk proto crates/{client,consistency,probe,rpc,tls,types})
TESTS=(crates/client/tests sdk/{key-vectors.json,python/{tests,examples},typescript/{test,examples}}
    sdk/go/{examples,internal/adapter,'*_test.go'})
declare -A ADAPTERS=([python]="PythonBlocking PythonAsyncio" [typescript]=TypeScript [go]=Go [rust]=Rust)

# With a fixed path, cargo and Go can reuse their earlier work.
TREE=$TOOLS/sdk-tests/tree
export CARGO_TARGET_DIR=$TOOLS/sdk-tests/target CARGO_PROFILE_DEV_DEBUG=false LATITUDE_BIN=$RELEASE/latitude
# With CI, a test fails instead of skipping itself. Unoptimized futures need a large stack.
export CI=true RUST_MIN_STACK=$((64 << 20))

# Enters a copy of the last release that compiles only the SDKs' tests, without optimization.
enter_release() {
    rm -rf "$TREE"
    export_commit "$RELEASED" "$TREE"
    cd "$TREE"
    sed -i '/^\[profile/,$d' Cargo.toml
    sed -i -E '/^(latitude-recovery|reqwest|tonic-health)\./d' tests/Cargo.toml
    echo '#![allow(unused, missing_docs)] mod guide; mod sdks; mod serving; mod users;' > tests/tests/main.rs
    sed -i '/^mod /{/^mod sdks;/!d}' tests/tests/users.rs
    if [ "$SDK" != all ]; then
        set_adapters ALL "${ADAPTERS[$SDK]}"
        set_adapters THIN "${ADAPTERS[$SDK]#Rust}"
    fi
}

# set_adapters CONSTANT NAMES: replaces a list of the SDKs that the conformance suite drives.
set_adapters() {
    local names
    read -ra names <<< "$2"
    names=("${names[@]/%/,}")
    sed -i -zE "s/(const $1: \[Self;)[^;]*/\1 ${#names[@]}] = [${names[*]/#/Self::}]/" tests/tests/sdks.rs
}

replace_sdks() {
    rm -r "${SOURCES[@]}"
    export_commit HEAD . "${SOURCES[@]}" "${TESTS[@]/#/:!}"
    export_commit "$RELEASED" . "${TESTS[@]}"
}

# Both test programs are always selected, so that their dependencies get the same features and compile once.
cargo_test() {
    cargo test --no-fail-fast -p latitude-client -p latitude-tests --test client --test cluster "$@"
}

# Filters the names of tests. Those of the conformance suite cover every SDK unless they name some; the rest are Rust's.
select_sdk() {
    awk -v sdk="$SDK" '{ name = /sdks::/ ? $0 : ":rust_" }
        sdk == "all" || name ~ "[:_]" sdk "_" || name !~ /[:_](python|typescript|go|rust)_/' | sort -u
}

list_tests() {
    cargo_test --quiet -- --list | sed -n 's/: test$//p' |
        grep -vP '^(guide::(?!sdk::)|sdks::slips::the_command_line)' | select_sdk
}

# run_tests LIST: runs the tests that the file names, and writes those that do not pass to $SCRATCH/failed.
run_tests() {
    local names
    mapfile -t names < "$1"
    [ ${#names[@]} != 0 ] || fail "no test is selected"
    # With one thread, the output of a child process could separate a test's name from its result.
    cargo_test -- --exact --test-threads 2 "${names[@]}" | tee "$SCRATCH/output" || true
    sed -n 's/^test \(.*\) \.\.\. ok$/\1/p' "$SCRATCH/output" | sort | comm -23 "$1" - > "$SCRATCH/failed"
}

# apply_patches PATTERN: applies the patches that name a matching test.
apply_patches() {
    local file
    for file in "${PATCHES[@]}"; do
        grep -qE '^Fails: (build$|.*::)' "$file" || fail "$file names no test"
        if grep -q "^Fails: $1" "$file"; then
            patch --quiet --force --fuzz 0 -p1 < "$file" || fail "$file does not fit $RELEASED; remove it"
        fi
    done
}

# Runs the selected tests. Exactly those that the patches name must fail, and they must pass with the patches.
check_selected() {
    run_tests "$SCRATCH/selected"
    awk -v sdk="$SDK" '$1 == "Fails:" && /::/ && (NF == 2 || sdk == "all" || $0 ~ " " sdk "( |$)") { print $2 }' \
        /dev/null "${PATCHES[@]}" | select_sdk > "$SCRATCH/explained"
    diff "$SCRATCH"/{explained,failed} || fail "the tests with > fail without a patch, and those with < need none"
    [ -s "$SCRATCH/explained" ] || return 0

    step "the explained failures, with their patches"
    apply_patches '.*::'
    run_tests "$SCRATCH/explained"
    expect "" cat "$SCRATCH/failed"
}

old_sdks() {
    mapfile -t PATCHES < <(grep -lx 'Also with the old SDKs.' /dev/null "${PATCHES[@]}" || true)
    enter_release
    # The other tests use scripted nodes, so the new program cannot affect them.
    list_tests | grep -P '^(sdks::(?!wire::)|(guide|serving|users)::)' > "$SCRATCH/selected"
    check_selected
}

new_sdks() {
    enter_release
    replace_sdks
    apply_patches 'build$'
    if [[ $SDK =~ go|all ]]; then
        go -C sdk/go test -count=1 . | tee "$SCRATCH/output"
        ! grep -q 'no test' "$SCRATCH/output" || fail "Go has run no test"
    fi
    list_tests > "$SCRATCH/selected"
    check_selected
}

need_debian patch
checks=(old_sdks new_sdks)
[ -z "${3:-}" ] || checks=("$3_sdks")
run_each "the tests of $RELEASED fail" "${checks[@]}"
