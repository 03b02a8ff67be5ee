#!/bin/sh
# Does the work of `start --fixture` for the program of 0.4.0, which is $0.
home=$(mktemp -d "${TMPDIR:-/tmp}/latitude-XXXXXX") || exit
stop() { trap '' TERM PIPE; kill -9 $! 2>/dev/null; wait; rm -rf "$home"; exit; }
trap stop TERM PIPE
"$0" start --listen=127.0.0.1:0 --log-format=json --free-space-floor=0 --store "$home/store" >"$home/log" 2>&1 &
until grep -s '"message":"listening"' "$home/log"; do
  # The prefix keeps a line of the log from passing for a reply.
  { kill -0 $! && kill -0 $PPID; } 2>/dev/null || { sed 's/^/log: /' "$home/log" >&2; stop; }
  sleep 0.02
done
read -r _
stop
