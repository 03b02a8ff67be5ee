#!/bin/sh
# Run it in a project that has installed the packed SDK. It adds the directory `frameworks`, with these tests and their
# packages. The project itself stays without them, as its other tests need.
set -eu

rm -rf frameworks
cp -R "$(dirname "$0")" frameworks
cd frameworks
npm ci --ignore-scripts --prefer-offline --no-audit --no-fund --loglevel error
cp -R ../node_modules/latitude node_modules/
