# shellcheck shell=bash
# For the checks of a release's data: moves to a temporary directory, and stops the script's jobs at its end.
folder=$(mktemp --directory)
cd "$folder" || exit
# shellcheck disable=SC2046
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$folder"' EXIT

# Waits until a command succeeds and prints a text: expect TEXT COMMAND…
expect() {
    local end=$((SECONDS + 30))
    until "${@:2}" >said 2>&1 && grep --quiet --fixed-strings -- "$1" said; do
        if [ "$SECONDS" -gt "$end" ]; then
            tail --lines=20 ./*.log said >&2
            echo "${0##*/}: \`${*:2}\` does not print $1" >&2
            exit 1
        fi
        sleep 0.2
    done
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
