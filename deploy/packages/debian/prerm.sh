#!/bin/sh
# Stops the node before the package is removed. An upgrade leaves it running.
set -e

if [ "$1" = remove ] && [ -d /run/systemd/system ]; then
    systemctl stop latitude.service
fi
