# shellcheck shell=bash disable=SC2034
# Settings and functions for the steps. Each step runs in the root of the repository.
set -Eeuo pipefail

export CARGO_TERM_COLOR=${CARGO_TERM_COLOR:-never}
# CI never rebuilds after an edit, and incremental state takes gigabytes.
export CARGO_INCREMENTAL=0
# Line tables slow down compiling and linking, and a panic reports its line without them.
export CARGO_PROFILE_DEV_DEBUG=false CARGO_PROFILE_BENCH_DEBUG=false
export RUSTC_WORKSPACE_WRAPPER=$PWD/.ci/optimise
# All workspaces share one target directory, and therefore their common dependencies.
export CARGO_TARGET_DIR=$PWD/target
# Steps share the machine, so they do not take the number in .cargo/config.toml.
RUST_TEST_THREADS=$(nproc)
export RUST_TEST_THREADS
export PYTHONDONTWRITEBYTECODE=1

built=$CARGO_TARGET_DIR/debug
qmesh=$built/qmesh
venv=$CARGO_TARGET_DIR/python
python=$venv/bin/python
pytest=("$python" -m pytest --quiet)
# Runs a program of tests/e2e, given as e2e.SUBJECT.NAME.
module=(env "PYTHONPATH=$PWD/tests:$PWD/services/python/src" "$python" -m)
# npm packages stay outside the source tree, because some tests search that tree.
linters=$CARGO_TARGET_DIR/node
nats=$CARGO_TARGET_DIR/nats
clients=$CARGO_TARGET_DIR/clients
base=$CARGO_TARGET_DIR/base
times=$CARGO_TARGET_DIR/ci/times
# Tools and compiled dependencies from earlier runs on this machine. Safe to delete between runs.
cache=${XDG_CACHE_HOME:-$HOME/.cache}/qmesh-ci
workspaces=(. examples/shop fuzz tests/bench tests/instructions)
own_cells=(--manifest-path tests/bench/Cargo.toml --no-default-features -p qmesh-bench -p qmesh-bench-harness)
# Compiles a workspace's own crates with clippy instead of rustc, so linting needs no second build of the dependencies.
with_lints=(env RUSTC_WORKSPACE_WRAPPER=clippy-driver CLIPPY_ARGS=-Dwarnings)

failed=
trap 'echo "ci: failed: $BASH_COMMAND" >&2' ERR
trap '[ -z "$failed" ] || exit 1' EXIT

fail() {
    printf 'ci: %s\n' "$1" >&2
    exit 1
}

# check SECONDS COMMAND…: runs one check with a timeout. With --keep-going, a failure does not stop the step.
check() {
    local started=$SECONDS code=0
    timeout --kill-after 5 "$@" || code=$?
    if [ "$code" -eq 0 ]; then
        echo "ci: passed in $((SECONDS - started)) s: ${*:2}"
        return
    fi
    echo "ci: failed with exit code $code after $((SECONDS - started)) s (limit $1 s): ${*:2}" >&2
    failed=1
    [ -n "${CI_KEEP_GOING:-}" ] || exit 1
}

# timed_tests NAME COMMAND…: runs a `cargo test`, and records the seconds of each test in $times/NAME.txt, the slowest first.
timed_tests() {
    local runner
    runner=CARGO_TARGET_$(rustc --print host-tuple | tr 'a-z-' 'A-Z_')_RUNNER
    mkdir -p "$times"
    env "$runner=.ci/timed" "${@:2}" | tee "$times/$1.log"
    sed -En 's/^test (.*) \.\.\. ok <(.*)s>$/\2 \1/p' "$times/$1.log" | sort --reverse --numeric-sort >"$times/$1.txt"
    [ -s "$times/$1.txt" ] || fail 'no test has run'
    echo "ci: the slowest tests, from $times/$1.txt:"
    head --lines 20 "$times/$1.txt"
}

# copy_builds FROM TO: copies compiled dependencies between two profile directories.
copy_builds() {
    mkdir -p "$cache"
    flock "$cache/lock" python3 .ci/cache.py "$1" "$2"
}

# restore_cache PROFILE: fills the target directory of a fresh clone.
restore_cache() {
    [ -e "$CARGO_TARGET_DIR/$1" ] || copy_builds "$cache/builds/$1" "$CARGO_TARGET_DIR/$1"
}

# save_cache PROFILE: no check depends on the cache, so a failure, such as a full disk, is only reported.
save_cache() {
    copy_builds "$CARGO_TARGET_DIR/$1" "$cache/builds/$1" || echo "ci: the builds were not saved in $cache" >&2
}
