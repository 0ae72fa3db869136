#!/usr/bin/env bash
# Runs the shop on this host. Any part that exits is restarted; Ctrl-C shuts all parts down gracefully.
set -euo pipefail
cd "$(dirname "$0")"
built=${CARGO_TARGET_DIR:-target}/debug

keep() {
    trap 'kill -INT "$part" 2>/dev/null; wait "$part"; exit' INT TERM
    while true; do
        "$@" &
        part=$!
        wait "$part" || echo "$1 ended with $?"
        sleep 0.2
    done
}

keep "$built/stock" &
keep "$built/orders" &
keep "$built/gateway" &
QMESH_GATEWAY_HTTP=127.0.0.1:8081 keep "$built/gateway" &
trap 'trap "" INT TERM; kill -INT $(jobs -p) 2>/dev/null; wait' INT TERM
wait
