#!/bin/bash
# A stand-in for the scripts of Bitnami's image, which is installed under each of their names. It does what they do to the data and
# to the membership, including their short runs of etcd before the real one. Only the old image has prestop.sh.
set -euo pipefail
data=$ETCD_DATA_DIR peer_url=$ETCD_INITIAL_ADVERTISE_PEER_URLS removal_log=/bitnami/etcd/member_removal.log
password=${ETCD_ROOT_PASSWORD-}
[ -z "${ETCD_ROOT_PASSWORD_FILE-}" ] || password=$(<"$ETCD_ROOT_PASSWORD_FILE")
unset ETCD_ROOT_PASSWORD
all=$(tr , '\n' <<<"${ETCD_INITIAL_CLUSTER-$peer_url}" | sed 's/.*=//; s/2380$/2379/')
own=${peer_url%:*}:2379
others=$(grep -vxF "$own" <<<"$all" || true)

is_old() { [ -e "${0%/*}/prestop.sh" ]; }
is_first() { [[ $ETCD_NAME = *-0 ]]; }
is_empty() { ! ls -A "$data" 2>/dev/null | grep -qvxF -e lost+found -e .snapshot; }
# ask ENDPOINTS ARG...
ask() { etcdctl --endpoints "${1//$'\n'/,}" ${password:+--user "root:$password"} "${@:2}"; }
find_id() { ask "$all" member list | grep -F "$peer_url" | cut -d, -f1 || true; }

retry() {
    for _ in {1..12}; do
        ! "$@" || return 0
        sleep 5
    done
    return 1
}

# This member does not count, and the size is that of the StatefulSet.
has_quorum() {
    local healthy=0
    for endpoint in $others; do ! ask "$endpoint" endpoint health &>/dev/null || healthy=$((healthy + 1)); done
    ((healthy * 2 >= $(wc -l <<<"$all")))
}

load_join_settings() { [ ! -f "$data/new_member_envs" ] || . "$data/new_member_envs"; }

# Runs a command beside a temporary etcd.
with_etcd() {
    local code=0
    : >/tmp/etcd.log
    (load_join_settings && exec etcd) &>/tmp/etcd.log &
    "$@" || code=$?
    kill $! 2>/dev/null || true
    for _ in {1..10}; do ! kill -0 $! 2>/dev/null || sleep 1; done
    return $code
}

add_member() {
    echo 'stand-in: adding this member'
    mkdir -p "$data"
    ask "$all" member add "$ETCD_NAME" --peer-urls "$peer_url" | sed -n 's/^ETCD_/export &/p' >"$data/new_member_envs"
}

remove_member() {
    for id in $(find_id); do ask "$all" member remove "$id"; done
}

join_quorum() {
    until has_quorum; do sleep 10; done
    until add_member; do sleep 10; done
}

# A panic matches nothing, so the container then hangs until its liveness probe fails.
is_accepted() {
    local rejection='permanently removed|request; ID mismatch|"error":"cluster ID mismatch"|"level":"fatal"'
    with_etcd sh -c 'until grep -qE "$0" /tmp/etcd.log; do sleep 0.2; done' "established TCP streaming|$rejection"
    ! grep -qE "$rejection" /tmp/etcd.log
}

is_auth_enabled() { ask 127.0.0.1:2379 auth status | grep 'Status: true'; }

enable_auth() {
    sleep 3
    retry ask 127.0.0.1:2379 member list || return
    is_auth_enabled || { ask 127.0.0.1:2379 user add "root:$password" && retry ask 127.0.0.1:2379 auth enable; }
}

store_id() {
    sleep 3
    until [ -s "$data/member_id" ]; do find_id >"$data/member_id"; done
}

prepare_without_quorum() {
    echo 'stand-in: the other members are no quorum'
    [ "$ETCD_DISASTER_RECOVERY" = yes ] || return 0
    snapshot=$(ls /snapshots/db-* | tail -n 1)
    rm -rf "$data"
    etcdutl snapshot restore "$snapshot" --data-dir "$data" --name "$ETCD_NAME" --initial-advertise-peer-urls "$peer_url" \
        --initial-cluster "$ETCD_INITIAL_CLUSTER" --initial-cluster-token "$ETCD_INITIAL_CLUSTER_TOKEN"
}

prepare_current() {
    local is_joined=false
    if [ -z "$others" ]; then
        :
    elif is_empty; then
        # This fails while the old ID of this member is listed, so that etcd then starts as for a new cluster.
        if ask "$all" endpoint status --cluster &>/dev/null; then
            remove_member
            join_quorum
            is_joined=true
        fi
    elif has_quorum; then
        is_joined=true
        if ! is_accepted; then
            echo 'stand-in: deleting the data'
            rm -rf "$data"
            remove_member
            add_member
        fi
    else
        prepare_without_quorum
    fi
    [ -n "$password" ] || return 0
    if is_first; then
        ETCD_LISTEN_CLIENT_URLS=http://127.0.0.1:2379 with_etcd enable_auth
    elif ! $is_joined; then
        ETCD_LISTEN_CLIENT_URLS=http://127.0.0.1:2379 with_etcd retry is_auth_enabled
    fi
}

prepare_old() {
    if is_empty; then
        if [ "${ETCD_INITIAL_CLUSTER_STATE-new}" != new ]; then
            join_quorum
        elif [ -n "$password" ] && is_first; then
            with_etcd enable_auth
        fi
        with_etcd store_id
    elif [ -z "$others" ]; then
        :
    elif ! has_quorum; then
        prepare_without_quorum
    elif grep -qs 'removed from cluster' $removal_log || [[ ! -d $data/member/snap && ! -f $data/member_id ]]; then
        echo 'stand-in: deleting the data'
        rm -rf "${data:?}"/* $removal_log
        add_member
        with_etcd store_id
    else
        rm -f $removal_log
        [ ! -s "$data/member_id" ] || ask "$all" member update "$(<"$data/member_id")" --peer-urls "$peer_url"
    fi
}

case ${0##*/} in
entrypoint.sh)
    if [ "$1" = "${0%/*}/run.sh" ]; then
        retry getent hosts "$ETCD_CLUSTER_DOMAIN" >/dev/null
        is_empty || [[ $(stat -c %a "$data") = *700 ]] || chmod -R 700 "$data" || true
        if is_old; then prepare_old; else prepare_current; fi
    fi
    exec "$@"
    ;;
run.sh)
    load_join_settings
    exec etcd "$@"
    ;;
healthcheck.sh) ask "$own" endpoint health ;;
prestop.sh) ask "$others" member remove "$(cat "$data/member_id")" >$removal_log ;;
esac
