#!/usr/bin/env bash
# Starts the node of one pod. Its ID, certificate and Raft membership follow from the pod's name.
# The arguments are options of `neurocache serve`; the StatefulSet sets the variables.
set -euo pipefail
shopt -s nullglob

id=$((${POD_NAME##*-} + 1))
host_of() { echo "${POD_NAME%-*}-$(($1 - 1)).$PEER_DOMAIN"; }

list_mount_versions() {
    # The kubelet updates a ConfigMap or Secret volume by replacing its `..data` link.
    readlink /etc/neurocache/{config,secrets/*}/..data
}

issue_certificate() {
    rm -rf /tmp/ca
    mkdir -m 700 /tmp/ca
    cp /etc/neurocache/cluster/ca.{pem,key} /tmp/ca
    neurocache ctl ca issue /tmp/ca --node "$id" --host "$(host_of "$id")" >/dev/null
    # NEUROCACHE_TLS gives `neurocache ctl` these names, which are the same in every pod.
    ln -s "node-$id.pem" /tmp/ca/own.pem
    ln -s "node-$id.key" /tmp/ca/own.key
    options+=(--set cluster.tls_ca_file=/tmp/ca/ca.pem)
    options+=(--set cluster.tls_certificate_file="/tmp/ca/node-$id.pem")
    options+=(--set cluster.tls_key_file="/tmp/ca/node-$id.key")
}

use_etcd() {
    local secret=/etc/neurocache/etcd
    options+=(--set cluster.control_plane="etcd://$ETCD_ENDPOINTS")
    options+=(--set cluster.leave_on_shutdown=true)
    # Other pods connect to these addresses, so they cannot be 0.0.0.0.
    options+=(--raft-bind "$POD_IP:7001" --content-bind "$POD_IP:7501")
    [[ ! -d $secret ]] || options+=(--set etcd.tls_ca_file="$secret/ca.crt")
    if [[ -e $secret/tls.crt ]]; then
        options+=(--set etcd.tls_certificate_file="$secret/tls.crt")
        options+=(--set etcd.tls_key_file="$secret/tls.key")
    fi
    if [[ -e $secret/username ]]; then
        options+=(--set etcd.user="$(<"$secret/username")")
        options+=(--set etcd.password_file="$secret/password")
    fi
}

use_raft() {
    local voter peers=() endpoints=() IFS=,
    for ((voter = 1; voter <= VOTERS; voter++)); do
        peers+=("$voter=$(host_of "$voter"):7001/3001")
        endpoints+=("$(host_of "$voter"):3001")
    done
    if ((id > VOTERS)); then
        # Further pods are learners, so scaling never changes the quorum. They are never removed,
        # because a removed ID cannot return. Adding a learner again has no effect.
        until neurocache ctl members add "$id" "$(host_of "$id")":{7001,3001} --learner \
            --endpoints "${endpoints[*]}" >/dev/null; do sleep 2; done
        peers+=("$id=$(host_of "$id"):7001/3001")
        options+=(--join --set cluster.leave_on_shutdown=true)
    fi
    options+=(--peers "${peers[*]}")
    options+=(--raft-bind 0.0.0.0:7001 --client-bind 0.0.0.0:3001 --content-bind 0.0.0.0:7501)
}

# Reloads the node when its files change, and renews its one-year certificate every 30 days.
maintain() {
    local loaded=$1 current
    set +e
    while sleep 2; do
        current=$(list_mount_versions)
        if [[ $current != "$loaded" ]]; then
            neurocache ctl config reload >/dev/null
            # The node logs an invalid file (exit code 2). Any other failure is retried.
            case $? in 0 | 2) loaded=$current ;; esac
        fi
        if [[ -n $(find "/tmp/ca/node-$id.pem" -mtime +30) ]]; then
            neurocache ctl ca renew /tmp/ca >/dev/null
        fi
    done
}

trap 'exit 0' TERM # As process 1, the shell would otherwise ignore it.
options=(--id "$id" --data /var/lib/neurocache/node)
issue_certificate
if [[ -n $ETCD_ENDPOINTS ]]; then use_etcd; else use_raft; fi
versions=$(list_mount_versions)
maintain "$versions" &
exec neurocache serve "${options[@]}" "$@"
