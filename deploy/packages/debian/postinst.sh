#!/bin/sh
# Creates the user and the store's directory.
#
# It does not start the node, because an empty store without `join` forms a new cluster. It does not restart the
# node after an upgrade either, because the nodes of a cluster must restart one at a time.
set -e

if [ "$1" = configure ]; then
    getent group latitude > /dev/null || groupadd --system latitude
    getent passwd latitude > /dev/null ||
        useradd --system --gid latitude --home-dir /var/lib/latitude --shell /usr/sbin/nologin latitude
    [ -d /var/lib/latitude ] || install -d -m 700 -o latitude -g latitude /var/lib/latitude
    if [ -d /run/systemd/system ]; then
        systemctl daemon-reload || true
    fi
fi
