# shellcheck shell=bash
# For the checks against the release: moves to a temporary directory, and stops the script's jobs at its end.
folder=$(mktemp --directory)
cd "$folder" || exit
# shellcheck disable=SC2046
trap 'kill -CONT $(jobs -p) 2>/dev/null || true; kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$folder"' EXIT

# Shows the logs and the last command's output, and ends the script: fail MESSAGE
fail() {
    tail --lines=20 ./*.log said >&2
    echo "${0##*/}: $1" >&2
    exit 1
}

# Repeats a command until it succeeds, and fails after 30 s: eventually MESSAGE COMMAND…
eventually() {
    local end=$((SECONDS + 30))
    until "${@:2}"; do
        [ "$SECONDS" -le "$end" ] || fail "$1"
        sleep 0.2
    done
}

# Waits until a command succeeds and prints a text: expect TEXT COMMAND…
expect() {
    eventually "\`${*:2}\` does not print $1" has_text "$@"
}

has_text() {
    "${@:2}" >said 2>&1 && grep --quiet --fixed-strings -- "$1" said
}

# Waits until a command succeeds and its JSON has a text that many times: expect_count COUNT TEXT COMMAND…
expect_count() {
    eventually "\`${*:3}\` does not print $2 $1 times" has_count "$@"
}

has_count() {
    "${@:3}" -o json >said 2>&1 && [ "$(grep --only-matching --fixed-strings "$2" said | wc --lines)" -eq "$1" ]
}

# Runs a command once, and checks its exit code and a text in its output: exits CODE TEXT COMMAND…
exits() {
    local code=0
    "${@:3}" >said 2>&1 || code=$?
    if [ "$code" != "$1" ] || ! tr --squeeze-repeats ' \n' ' ' <said | grep --quiet --fixed-strings -- "$2"; then
        fail "\`${*:3}\` exits with $code, and should exit with $1 and print $2"
    fi
}

# Runs a command once, and compares its whole output: prints TEXT COMMAND…
prints() {
    local output
    output=$("${@:2}")
    if [ "$output" != "$1" ]; then
        echo "${0##*/}: \`${*:2}\` prints $output instead of $1" >&2
        exit 1
    fi
}

# stop_jobs SIGNAL
stop_jobs() {
    # shellcheck disable=SC2046
    kill -s "$1" $(jobs -p)
    wait
}
