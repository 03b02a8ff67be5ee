#!/usr/bin/env bash
# Writes the archive: the program, its completions, the manual and the licences.
# shellcheck source=deploy/packages/lib.sh
source "$(dirname "$0")/lib.sh"

name=latitude-$VERSION-$ARCH-linux
install -D -m 755 "$PROGRAM" "$name/latitude"
install -m 644 "$ROOT/LICENSE" "$OUT/THIRD-PARTY" "$name"
cp -r --no-preserve=mode "${MANUAL:?}" "$name/manual"
completions bash "$name/completions/latitude.bash"
completions zsh "$name/completions/_latitude"
completions fish "$name/completions/latitude.fish"
tar --create --gzip --sort=name --owner=0 --group=0 --numeric-owner --file "$OUT/$name.tar.gz" "$name"
