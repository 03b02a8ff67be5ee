#!/usr/bin/env bash
# Lints the GitHub workflows, and checks that they run only `cargo xtask`.
# shellcheck source=tests/packages/lib.sh
source "$(dirname "$0")/lib.sh"

need_conda actionlint
workflows=("$ROOT"/.github/workflows/*.yml)

step "actionlint"
actionlint "${workflows[@]}"

step "every command is \`cargo xtask\`"
if grep -E '^[ -]*run:' "${workflows[@]}" | grep -vE 'run: cargo xtask [-a-z0-9 ]+$'; then
    fail "move these commands into xtask, so that they also run outside GitHub"
fi
