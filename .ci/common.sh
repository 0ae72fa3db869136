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
# Tools and compiled dependencies from earlier runs on this machine. Safe to delete between runs.
cache=${XDG_CACHE_HOME:-$HOME/.cache}/qmesh-ci
node_version=26
# The step `npm` installs it there if the machine's is too old.
PATH=$cache/nodejs-$node_version/bin:$PATH
workspaces=(. examples/shop fuzz tests/bench tests/instructions)
own_cells=(--manifest-path tests/bench/Cargo.toml --no-default-features -p qmesh-bench -p qmesh-bench-harness)
# These filtersets of cargo-nextest divide the slow tests among three steps.
decoders='test(no_bytes_break_a_decoder)'
mesh_crates='(package(=qmesh) or package(=qmesh-transport) or package(=qmesh-discovery) or package(=qmesh-tests))'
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

# install_tool PACKAGE VERSION: installs a program into the cache unless it is there, and puts it on the path.
# The steps name the newest version that conda-forge has.
install_tool() {
    local prefix=$cache/$1-$2
    if [ ! -d "$prefix/bin" ]; then
        command -v micromamba >/dev/null || fail "install $1 $2, or micromamba, which then installs it from conda-forge"
        micromamba create --quiet --yes --prefix "$prefix" --channel conda-forge "$1=$2"
    fi
    PATH=$prefix/bin:$PATH
}

# ignored_tests FILTERSET [FLAG…]: runs these ignored Rust tests with cargo-nextest, each in a process of its own.
ignored_tests() {
    command -v cargo-nextest >/dev/null || install_tool cargo-nextest 0.9.132
    # An example without libtest cannot list its tests.
    cargo nextest run --config-file .ci/nextest.toml --workspace --tests ${CI_KEEP_GOING:+--no-fail-fast} \
        --run-ignored only --filterset "not kind(example) and ($1)" "${@:2}"
}

# slow_tests FILTERSET: many of them wait, so one more runs than there are cores.
slow_tests() {
    ignored_tests "test(slow_) and $1" --test-threads $(($(nproc) + 1))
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
