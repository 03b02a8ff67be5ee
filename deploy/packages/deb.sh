#!/usr/bin/env bash
# Writes the Debian package: the program, a disabled systemd unit and /etc/latitude.toml.
# shellcheck source=deploy/packages/lib.sh
source "$(dirname "$0")/lib.sh"

install -D -m 755 "$PROGRAM" usr/bin/latitude
install -D -m 644 "$ROOT/deploy/systemd/latitude.service" usr/lib/systemd/system/latitude.service
install -D -m 644 "$ROOT/deploy/systemd/latitude.toml" etc/latitude.toml
install -D -m 644 "$ROOT/LICENSE" usr/share/doc/latitude/copyright
install -m 644 "$OUT/THIRD-PARTY" usr/share/doc/latitude
completions bash usr/share/bash-completion/completions/latitude
completions zsh usr/share/zsh/vendor-completions/_latitude
completions fish usr/share/fish/vendor_completions.d/latitude.fish

for script in postinst prerm postrm; do
    install -D -m 755 "$ROOT/deploy/packages/debian/$script.sh" "DEBIAN/$script"
done
echo /etc/latitude.toml > DEBIAN/conffiles
find usr -type f -exec md5sum {} + > DEBIAN/md5sums
if [ "$ARCH" = aarch64 ]; then architecture=arm64; else architecture=$(dpkg --print-architecture); fi
# `cargo xtask release` has checked that the program needs no other library.
cat > DEBIAN/control << END
Package: latitude
Version: $VERSION
Architecture: $architecture
Maintainer: The Latitude developers
Installed-Size: $(du -sk usr | cut -f 1)
Depends: libc6 (>= $GLIBC), libgcc-s1, passwd
Section: database
Priority: optional
Description: $SUMMARY
 The program latitude is both the server and the client. The package installs
 latitude.service, but does not enable or start it.
END
# Ubuntu's default compression is zstd, which older versions of dpkg cannot read.
dpkg-deb --root-owner-group -Zgzip --build . "$OUT" > /dev/null
