#!/bin/sh
# A purge disables the unit. It keeps /var/lib/latitude and the user that owns it, so that it never deletes data.
set -e

if [ "$1" = purge ]; then
    rm -f /etc/systemd/system/multi-user.target.wants/latitude.service
fi
if [ -d /run/systemd/system ]; then
    systemctl daemon-reload || true
fi
