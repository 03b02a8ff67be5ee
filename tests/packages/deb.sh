#!/usr/bin/env bash
# Installs, upgrades and purges the Debian package in a minimal Debian 12 chroot.
#
# systemd does not run there. The test verifies the unit, and starts its command line as its user.
# shellcheck source=tests/packages/lib.sh
source "$(dirname "$0")/lib.sh"

need_root
need_debian debootstrap
debs=("$RELEASE"/latitude_*.deb)
unit=root/usr/lib/systemd/system/latitude.service
latitude=(chroot root /usr/bin/latitude)

# in_chroot COMMAND...: runs a command in the chroot, with its output in a log.
in_chroot() {
    LC_ALL=C chroot root "$@" >> chroot.log 2>&1 || fail "\`$*\` failed in the chroot"
}

# unit_setting KEY: prints a value of the unit.
unit_setting() {
    sed -n "s/^$1=//p" "$unit"
}

start_service() {
    local command
    read -ra command <<< "$(unit_setting ExecStart)"
    spawn node env LATITUDE_LISTEN="$ADDRESS" \
        chroot --userspec "$(unit_setting User):$(unit_setting Group)" root "${command[@]}"
}

store_checksums() {
    find root/var/lib/latitude -type f -exec sha256sum {} + | sort
}

step "create the chroot"
mkdir -p "$TOOLS/debootstrap"
# In its own mount namespace, an interrupted debootstrap leaves no mounts behind.
unshare --mount debootstrap --variant=minbase --include=systemd --cache-dir="$TOOLS/debootstrap" bookworm root \
    > debootstrap.log 2>&1 || fail "debootstrap failed"
rm debootstrap.log

step "install"
cp "${debs[0]}" root/old.deb
in_chroot dpkg --install /old.deb
expect "" chroot root dpkg --verify latitude
expect "latitude:latitude 700" chroot root stat -c '%U:%G %a' /var/lib/latitude

step "the unit is valid and disabled"
# systemd-analyze exits with 0 after a warning about a misspelt key, so any output is a failure.
expect "" chroot root sh -c 'systemd-analyze verify latitude.service 2>&1'
sed 's/^Restart=/Restrat=/' "$unit" > root/tmp/misspelt.service
[[ $(chroot root systemd-analyze verify /tmp/misspelt.service 2>&1) == *Restrat* ]] ||
    fail "systemd-analyze did not report a misspelt key, so its silence proves nothing"
expect disabled chroot root sh -c 'systemctl is-enabled latitude.service || true'

step "start as the unit's user, put, reload, get"
start_service
put_and_get "${latitude[@]}"
kill -HUP "${PIDS[node]}"
get_greeting "${latitude[@]}"

step "an upgrade keeps the node running, the unit enabled and the edited configuration"
in_chroot systemctl enable latitude.service
echo "# edited" >> root/etc/latitude.toml
dpkg-deb --raw-extract root/old.deb new
sed -i 's/^Version: .*/&+1/' new/DEBIAN/control
dpkg-deb -Znone --build new root/new.deb > /dev/null
in_chroot dpkg --install /new.deb
get_greeting "${latitude[@]}"
expect enabled chroot root systemctl is-enabled latitude.service
expect "# edited" tail -n 1 root/etc/latitude.toml
stop node
start_service
get_greeting "${latitude[@]}"
stop node

step "a purge keeps only the store and its user"
before=$(store_checksums)
[ -n "$before" ] || fail "the node wrote no files to /var/lib/latitude"
in_chroot dpkg --purge latitude
expect root/var/lib/latitude find root -name '*latitude*' -print -prune
expect "$before" store_checksums
expect latitude chroot root stat -c %U /var/lib/latitude

step "a new installation reads the store"
in_chroot dpkg --install /old.deb
start_service
get_greeting "${latitude[@]}"
stop node
