#!/usr/bin/env bash
# Installs the wheel into a new virtual environment, and runs its program.
# shellcheck source=tests/packages/lib.sh
source "$(dirname "$0")/lib.sh"

wheels=("$RELEASE"/*.whl)
wheel=${wheels[0]}

step "pip install"
create_venv
venv/bin/pip install --quiet --no-index "$wheel"
smoke_test venv/bin/latitude

step "pip uninstall"
venv/bin/pip uninstall --quiet --yes latitude-server
[ ! -e venv/bin/latitude ] || fail "pip left the program behind"

step "the hashes in RECORD match"
venv/bin/pip install --quiet auditwheel wheel
venv/bin/wheel unpack "$wheel" > /dev/null

step "auditwheel confirms the platform tag"
venv/bin/auditwheel show "$wheel" > auditwheel.log 2>&1
claimed=$(grep -oP 'manylinux_2_\K\d+' <<< "${wheel##*/}")
needed=$(tr '\n' ' ' < auditwheel.log | grep -oP 'following\s+platform\s+tag:\s+"manylinux_2_\K\d+') ||
    fail "auditwheel found no manylinux tag that fits"
((needed <= claimed)) || fail "the wheel claims glibc 2.$claimed, but needs 2.$needed"
