#!/bin/sh
# Fills the volumes below /secrets: one with the CA key, and one with the credentials of each node.
#
#   secrets.sh MESH NODE... CLIENT:client...
#
# A node's volume contains its certificate, and the certificate of the client `probe` for readiness checks. A
# client's volume contains only its own certificate. Existing keys are kept, and get a new certificate.
set -eu
owner=10001:10001
mesh=$1
shift

authority=/secrets/authority
[ -e "$authority/authority.key.pem" ] || qmesh ca init --mesh "$mesh" --dir "$authority"

issue() {
    name=$1 folder=$2
    shift 2
    if [ -e "$folder/$name.key.pem" ]; then
        # A revoked key is not renewed. That must not keep the other containers from starting.
        qmesh ca issue "$name" --renew --out "$folder" --dir "$authority" || echo "$name keeps its old certificate" >&2
    else
        qmesh ca issue "$name" "$@" --out "$folder" --dir "$authority"
    fi
}

for place in "$@"; do
    folder=/secrets/${place%%:*}
    case $place in
    *:client) issue "${place%%:*}" "$folder" --client ;;
    *)
        issue "$place" "$folder"
        issue probe "$folder" --client
        ;;
    esac
    chown -R "$owner" "$folder"
    chmod 0700 "$folder"
done
