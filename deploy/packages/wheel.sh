#!/usr/bin/env bash
# Writes a Python wheel that contains only the program. pip installs it into the environment's `bin`.
# shellcheck source=deploy/packages/lib.sh
source "$(dirname "$0")/lib.sh"

name=latitude_server-$VERSION
tag=py3-none-manylinux_${GLIBC/./_}_$ARCH
info=$name.dist-info
install -D -m 755 "$PROGRAM" "$name.data/scripts/latitude"
install -D -m 644 "$ROOT/LICENSE" "$info/LICENSE"
install -m 644 "$OUT/THIRD-PARTY" "$info"
cat > "$info/METADATA" << END
Metadata-Version: 2.1
Name: latitude-server
Version: $VERSION
Summary: $SUMMARY
License: Apache-2.0
END
cat > "$info/WHEEL" << END
Wheel-Version: 1.0
Generator: cargo xtask release
Root-Is-Purelib: false
Tag: $tag
END

# RECORD lists each file with its size and its SHA-256 in URL-safe base64 without padding.
files=("$name.data/scripts/latitude" "$info"/*)
for file in "${files[@]}"; do
    hash=$(sha256sum "$file" | head -c 64 | tr a-f A-F | basenc --base16 --decode | basenc --base64url | tr -d =)
    echo "$file,sha256=$hash,$(stat -c %s "$file")"
done > "$info/RECORD"
echo "$info/RECORD,," >> "$info/RECORD"
zip --quiet -X "$OUT/$name-$tag.whl" "${files[@]}" "$info/RECORD"
