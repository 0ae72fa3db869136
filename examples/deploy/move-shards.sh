#!/usr/bin/env bash
# Moves shards to a new PostgreSQL server while nodes use them. docs/operate/shards.md has the steps before and after.
#
#   move-shards.sh OLD DIRECTORY DATABASE...
#
#   OLD        a connection string for a superuser of the old server, who may also replicate
#   DIRECTORY  the new server's data directory. If it does not exist, it becomes a copy of the old server
#   DATABASE   a shard that moves. It is dropped on the old server, and all other databases are dropped on the new one
#
# Run it on the new server's host as `postgres`, with pg_ctl on the PATH. PGHOST and PGPORT select the new server's Unix socket.
# After an interruption, repeat the same command. At no time is a database writable for nodes on both servers.
set -euo pipefail
shopt -s inherit_errexit

fail() {
    echo "move-shards: $1" >&2
    exit 1
}

[ "$#" -ge 3 ] || fail 'usage: move-shards.sh OLD DIRECTORY DATABASE...'
old_server=$1 directory=$(realpath --canonicalize-missing "$2") databases=("${@:3}")
for database in "${databases[@]}"; do
    [[ $database =~ ^[[:alnum:]_-]+$ && ! $database =~ ^(postgres|template[01])$ ]] || fail "cannot move the database $database"
done
printf -v listed "'%s'," "${databases[@]}"
moving="datname IN (${listed%,})"
# `databases` in this folder names the move. `copies` exists once the standby has all commits, and lists what to drop there.
progress=$directory/qmesh-move
gate='host all all all reject # move-shards.sh'
wait_seconds=${WAIT_SECONDS:-60}

export PGDATABASE=postgres PGCONNECT_TIMEOUT=10
sql() { PGOPTIONS='-c synchronous_commit=local -c client_min_messages=warning' psql -XAtq -v ON_ERROR_STOP=1 "$@"; }
old() { sql --dbname "$old_server" --command "$1"; }
new() { sql --command "$1"; }

# holds SERVER CONDITION: a failed query ends the script, and is never taken for false.
holds() {
    local answer
    answer=$("$1" "SELECT $2") || exit 1
    [ "$answer" = t ]
}

# await SERVER CONDITION FAILURE
await() {
    local deadline=$((SECONDS + wait_seconds))
    until holds "$1" "$2"; do
        [ "$SECONDS" -lt "$deadline" ] || fail "$3 after $wait_seconds s; repeat the command"
        sleep 0.1
    done
}

# record FILE TEXT
record() {
    mkdir -p "$progress"
    printf '%s' "$2" >"$progress/next"
    sync "$progress/next"
    mv "$progress/next" "$progress/$1"
    sync "$progress" "$directory"
}

start_standby() {
    if [ ! -e "$directory" ]; then
        echo 'Copying the old server'
        rm -rf "$directory.partial"
        pg_basebackup --dbname "$old_server" --pgdata "$directory.partial" --write-recovery-conf --checkpoint fast
        mv "$directory.partial" "$directory"
    fi
    if [ -e "$directory/standby.signal" ] && ! pg_ctl status --pgdata "$directory" >/dev/null; then
        [ -e "$directory/postgresql.conf" ] || fail "$directory has no postgresql.conf; configure and start the standby, and repeat the command"
        setsid --wait pg_ctl start --silent --pgdata "$directory" --log "$directory/server.log"
    fi
}

check_servers() {
    local found system
    found=$(new 'SHOW data_directory')
    [ "$(realpath "$found")" = "$directory" ] || fail "PGHOST and PGPORT lead to the server in $found"
    holds new 'inet_client_addr() IS NULL' || fail 'PGHOST must be the directory of a Unix socket'
    holds old 'NOT pg_is_in_recovery()' || fail 'the old server is not a primary'
    system=$(old 'SELECT system_identifier FROM pg_control_system()')
    holds new "system_identifier = $system FROM pg_control_system()" || fail 'the new server is not a copy of the old one'
    [ ! -e "$progress/databases" ] || [ "$(<"$progress/databases")" = "${databases[*]}" ] ||
        fail "finish the move of $(<"$progress/databases") first"
}

await_replay() {
    local position
    position=$(old 'SELECT pg_current_wal_flush_lsn()')
    await new "pg_last_wal_replay_lsn() >= '$position'" 'the standby is still behind'
}

# A promoted standby has writable copies of all shards, so it admits nobody over TCP until only the moved ones are open.
close_new_server() {
    grep -qxF "$gate" "$rules" || sed -i --follow-symlinks "1i $gate" "$rules"
    sync "$rules"
    holds new 'count(error) = 0 AND pg_reload_conf() FROM pg_hba_file_rules' || fail "$rules has errors"
    new 'SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE client_addr IS NOT NULL AND datname IS NOT NULL' >/dev/null
}

close_old_shards() {
    local closing
    printf -v closing 'ALTER DATABASE "%s" ALLOW_CONNECTIONS false; ' "${databases[@]}"
    old "$closing"
    # A backend that is still starting shows only by its lock on the database.
    await old "count(*) = 0 FROM pg_locks JOIN pg_database d ON classid = d.tableoid AND objid = d.oid WHERE $moving" 'a backend still starts'
    await old "count(pg_terminate_backend(pid)) = 0 FROM pg_stat_activity WHERE $moving" 'the shards still have backends'
    # This commit flushes all earlier ones, also the asynchronous.
    old "$closing"
}

promote() {
    local copies
    holds old "count(*) = ${#databases[@]} FROM pg_database WHERE $moving" || fail "the old server lacks one of ${databases[*]}"
    holds new "current_setting('synchronous_standby_names') = '' OR EXISTS (TABLE pg_stat_replication)" ||
        fail 'commits on the new server would wait forever; give it a standby, or clear its synchronous_standby_names'
    await_replay
    record databases "${databases[*]}"
    close_new_server
    echo "Closing ${databases[*]}"
    close_old_shards
    await_replay
    holds new "bool_and(NOT datallowconn) FROM pg_database WHERE $moving" || fail 'the standby does not follow the old server'
    copies=$(new "SELECT quote_ident(datname) FROM pg_database WHERE NOT ($moving OR datistemplate OR datname = 'postgres')")
    record copies "$copies"
    holds new "pg_promote(true, $wait_seconds)" || fail 'the promotion has not ended; repeat the command'
}

open_new_shards() {
    if grep -qxF "$gate" "$rules"; then
        for database in "${copies[@]}"; do new "ALTER DATABASE $database ALLOW_CONNECTIONS false"; done
        for database in "${databases[@]}"; do new "ALTER DATABASE \"$database\" ALLOW_CONNECTIONS true"; done
        sed -i --follow-symlinks "/^$gate\$/d" "$rules"
    fi
    new 'SELECT pg_reload_conf()' >/dev/null
    echo "The new server serves ${databases[*]}"
}

drop_unused_copies() {
    for database in "${copies[@]}"; do new "DROP DATABASE IF EXISTS $database"; done
    for database in "${databases[@]}"; do old "DROP DATABASE IF EXISTS \"$database\""; done
}

start_standby
check_servers
rules=$(new 'SHOW hba_file')
if holds new 'pg_is_in_recovery()'; then
    promote
elif [ ! -e "$progress/copies" ]; then
    holds old "count(*) = 0 FROM pg_database WHERE $moving" || fail 'the new server is not a standby, so it may lack commits'
    holds new "count(*) = ${#databases[@]} FROM pg_database WHERE $moving" || fail "the new server lacks one of ${databases[*]}"
    rm -rf "$progress"
    echo 'The move is already complete'
    exit
fi
holds old "count(*) = 0 FROM pg_database WHERE $moving AND datallowconn" || fail 'a shard was reopened on the old server, so the new one may lack commits'
mapfile -t copies <"$progress/copies"
open_new_shards
drop_unused_copies
rm -r "$progress"
echo 'The move is complete'
