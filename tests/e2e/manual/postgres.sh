#!/usr/bin/env bash
# Starts the PostgreSQL server that pages of the manual assume: db.example:5432 on loopback, with TLS from ./ca.pem, and the role and
# database `mail`. commands.py runs this in the page's own directory and namespaces, and the server stops with them.
# An argument replaces loopback with another address of those namespaces.
set -euo pipefail

programs=$(find /usr/lib/postgresql -maxdepth 2 -name bin | sort -V | tail -1)
as_postgres() { runuser -u postgres -- "$programs/$1" "${@:2}"; }

printf '127.0.0.1 localhost\n%s db.example\n' "${1:-127.0.0.1}" >hosts
mount --bind hosts /etc/hosts
chmod 711 .
install -d -o postgres database
as_postgres initdb --no-sync --data-checksums --auth-local=trust --auth-host=scram-sha-256 database >/dev/null
echo 'hostssl mail mail samenet scram-sha-256' >>database/pg_hba.conf

certify() { openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes "$@"; }
certify -subj /CN=ca -keyout ca.key -out ca.pem
certify -subj /CN=db.example -CA ca.pem -CAkey ca.key -keyout database/server.key -out database/server.crt \
    -addext subjectAltName=DNS:db.example -addext basicConstraints=CA:FALSE
chown postgres database/server.*

# System V shared memory and /dev/shm would outlive a server that is killed with its namespace, so it gets its own.
mount -t tmpfs tmpfs /dev/shm
unshare --ipc runuser -u postgres -- "$programs/pg_ctl" start -D database -o "-h db.example -c ssl=on -c fsync=off -k $PWD/database"
as_postgres psql -h "$PWD/database" -c "CREATE ROLE mail LOGIN PASSWORD 'change me'" -c 'CREATE DATABASE mail OWNER mail'
