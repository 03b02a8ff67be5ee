#!/usr/bin/env bash
# Fails if the proto files, the OpenAPI file or an SDK of this commit break a call of the last release.
#
# The tools judge only names and types. `cargo xtask upgrade` and sdks.sh cover behaviour.
# shellcheck source=tests/packages/lib.sh
source "$(dirname "$0")/lib.sh"

RELEASED=$(last_release)
export PATH=$PATH:$TOOLS/bin

compare_proto() {
    need_conda buf
    # The last release had no Java options. The changelog has the upgrade step.
    local new='"FILE_SAME_JAVA_MULTIPLE_FILES", "FILE_SAME_JAVA_OUTER_CLASSNAME", "FILE_SAME_JAVA_PACKAGE"'
    # No program of a user is compiled against the protocol between nodes, so its enums may reserve old values.
    local rules='"use": ["FILE", "ENUM_VALUE_NO_DELETE_UNLESS_NUMBER_RESERVED"],
        "ignore_only": {"ENUM_VALUE_NO_DELETE": ["latitude/peer"]}'
    local config="{\"version\": \"v1\", \"breaking\": {$rules, \"except\": [$new]}}"
    (cd new/proto && buf breaking --against ../../old/proto --config "$config")
}

compare_openapi() {
    GOBIN=$TOOLS/bin go install github.com/oasdiff/oasdiff@v1.39.0
    oasdiff breaking {old,new}/crates/http/openapi.json --fail-on WARN
}

compare_go() {
    GOBIN=$TOOLS/bin go install golang.org/x/exp/cmd/apidiff@v0.0.0-20261121134650-e1094eeca1b5
    for side in old new; do
        (cd $side/sdk/go && apidiff -m -w "$SCRATCH/$side.go-api" latitude.invalid/sdk)
    done
    # It exits with 0 whatever it finds. The generated client of a service may gain calls.
    apidiff -m -incompatible old.go-api new.go-api > findings
    expect "" sed -E '\#^- \./latitudepb\.\w+Client\.\w+: added$#d' findings
}

compare_python() {
    create_venv
    venv/bin/pip install --quiet griffe==2.5.0 './new/sdk/python[django]'
    (cd new && ../venv/bin/griffe check latitude --search sdk/python --against "$RELEASED") &> findings ||
        grep -q '^sdk/python/' findings || fail "griffe: $(cat findings)"
    # The tool does not see the methods that a class inherits from Django, so Python looks for each missing one.
    local removed='^sdk/python/latitude/django/(\w+)\.py:0: (\S+): Public object was removed$'
    sed -nE "s#$removed#latitude.django.\1:\2#p" findings |
        venv/bin/python -c 'import pkgutil, sys; [pkgutil.resolve_name(name.strip()) for name in sys.stdin]'
    # Generated messages take only keywords, whatever their stubs say. A private base class is no interface:
    # the tool reports separately each member that a class has lost.
    expect "" sed -E -e "\#$removed#d" -e '/_pb2\.py:.*__init__.*: Positional parameter was moved$/d' \
        -e '/: Base class was removed: \[[a-z_.]+\._[A-Za-z]+\] -> /d' findings
}

compare_typescript() {
    for side in old new; do
        (cd $side/sdk/typescript && npm ci --prefer-offline --no-audit --no-fund --silent && npm run --silent build)
    done
    node new/sdk/typescript/compare.mjs old/sdk/typescript
}

compare_rust() {
    # The filter below knows the output of this version.
    local tool=$TOOLS/bin/cargo-semver-checks version=0.51.0
    [ "$("$tool" --version 2> /dev/null)" = "cargo-semver-checks $version" ] ||
        cargo install --locked --debug --root "$TOOLS" "cargo-semver-checks@$version"
    # The tool does not follow a re-export into another crate, so it also compares the crates that the SDK re-exports.
    local crates=(client rpc tls types)
    for side in old new; do
        (cd $side && RUSTC_BOOTSTRAP=1 RUSTDOCFLAGS="-Z unstable-options --output-format json --cap-lints allow" \
            cargo doc --quiet --locked --no-deps --target-dir "$TOOLS/rustdoc" "${crates[@]/#/--package=latitude-}")
        mv "$TOOLS/rustdoc/doc" $side/rustdoc
    done
    for crate in "${crates[@]}"; do
        "$tool" semver-checks --release-type minor --baseline-rustdoc "old/rustdoc/latitude_$crate.json" \
            --current-rustdoc "new/rustdoc/latitude_$crate.json" > findings || grep -q '^Failed in:' findings
        # The generated wire types may gain fields and variants. The SDK does not re-export the protocol between nodes.
        awk '/^--- (failure|warning)/ { lint = $3; listed = 0 }
            /out.latitude\.peer\./ || (lint ~ /struct_adds_field|enum_variant_added/ && /out.latitude\./) { next }
            listed && /^  / { sub(/,? (previously )?in (file )?[^ ]+$/, ""); $1 = $1; print lint, $0 }
            /^Failed in:/ { listed = 1 }' findings >> breaks
    done
    diff <(sed -E '/^(#|$)/d' "$ROOT/tests/packages/interfaces-rust.txt" | sort) <(sort breaks) ||
        fail "the findings of the tool (>) differ from interfaces-rust.txt (<)"
}

git clone --quiet --shared "$ROOT" new
export_commit "$RELEASED" old

run_each "these interfaces break calls of $RELEASED, or their tool failed" compare_{proto,openapi,go,python,typescript,rust}
