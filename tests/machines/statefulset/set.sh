#!/bin/bash
# A StatefulSet `etcd` in a namespace of its own, under restricted Pod Security. It runs on a node that node.sh has prepared.
#
#   set.sh NS create KIND [SWITCH...]   creates it, and waits until it serves; the kinds are plain.sh and bitnami.sh
#   set.sh NS delete
#   set.sh NS etcdctl N,... ARG...      runs etcdctl as root, on the members with these ordinals
#   set.sh NS volume N                  prints the directory of a member's volume
#   set.sh NS data-dir N                prints its data directory
#   set.sh NS damage LINE N...          kills these members at once, and runs a shell line in each data directory before they restart
#   set.sh NS delete-volume N           deletes a claim and its pod; the new claim gets an empty volume
#   set.sh NS hold N                    stops a member by giving its pod the access image, which runs its preStop hook
#   set.sh NS start-writer|stop-writer  a client that puts a key below /writes/ each second
#   set.sh NS acknowledged              prints each of its acknowledged keys, with the ID of the cluster
#
# Switches of both kinds: single (one member), ordered (OrderedReady), empty-dir (no claims), owned (by an operator's object).
set -euo pipefail
here=$(dirname "$0") namespace=$1 verb=$2
shift 2
dir=/var/sets/$namespace password=root-password-of-$namespace
export KUBECONFIG=/etc/kubernetes/admin.conf GOMAXPROCS=1

kubectl() { command kubectl --namespace "$namespace" "$@"; }
has() { [[ " $switches " = *" $1 "* ]]; }
# Prints a text if the set has a switch, and otherwise another one.
choose() { if has "$1"; then echo "$2"; else echo "${3-}"; fi; }

retry() {
    local deadline=$((SECONDS + 300))
    until "$@"; do
        ((SECONDS < deadline))
        sleep 1
    done
}

list_peers() {
    for n in $ordinals; do echo "etcd-$n=$scheme://etcd-$n.$domain:2380"; done | paste -sd,
}

etcdctl() {
    local flags=()
    for n in ${1//,/ }; do flags+=("--endpoints=$scheme://etcd-$n.$domain:2379"); done
    ! has tls || flags+=(--cacert "$dir/ca.crt" --cert "$dir/client.crt" --key "$dir/client.key")
    ! has auth || flags+=(--user "root:$password")
    /opt/kit/etcdctl "${flags[@]}" "${@:2}"
}

find_volume() {
    local name
    name=$(kubectl get pvc "data-etcd-$1" -o jsonpath='{.spec.volumeName}')
    echo "$dir/${name:?}"
}

print_namespace() {
    cat <<END
apiVersion: v1
kind: Namespace
metadata: {name: $namespace, labels: {pod-security.kubernetes.io/enforce: restricted}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: operator}
roleRef: {kind: ClusterRole, name: edit}
subjects: [{kind: User, name: operator}]
---
apiVersion: v1
kind: Service
metadata: {name: $service}
spec: {clusterIP: None, publishNotReadyAddresses: true, selector: {$selector}, ports: [{name: client, port: 2379}, {name: peer, port: 2380}]}
END
    # A released volume is not bound again.
    for volume in "$namespace"-{a..j}; do
        install -d -m 700 "$dir/$volume/lost+found"
        cat <<END
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: $volume, labels: {set: $namespace}}
spec:
  storageClassName: $namespace
  capacity: {storage: 8Gi}
  accessModes: [ReadWriteOnce]
  local: {path: $dir/$volume}
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [node1]}]}]}}
END
    done
}

# Prints the StatefulSet with a pod management policy.
print_set() {
    # The garbage collector keeps an object whose owner is of an unknown kind.
    local owner='{apiVersion: operator.example.com/v1, kind: EtcdCluster, name: etcd, uid: owner, controller: true}'
    cat <<END
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: etcd, labels: {$labels}, ownerReferences: [$(choose owned "$owner")]}
spec:
  serviceName: $service
  replicas: $(choose single 1 3)
  podManagementPolicy: $1
  selector: {matchLabels: {$selector}}
  volumeClaimTemplates: [$(choose empty-dir '' "{metadata: {name: data}, spec: $claim}")]
  template:
    metadata: {labels: {$labels}}
    spec:
$(print_pod | sed 's/^/      /')
      $(choose empty-dir '- {name: data, emptyDir: {}}')
END
}

create() {
    print_namespace | kubectl create -f -
    create_dependencies
    print_set Parallel | kubectl create -f -
    kubectl rollout status statefulset/etcd --timeout 7m
    # The first pod alone would never be ready, so the ordered set adopts running pods.
    if has ordered; then
        kubectl delete statefulset etcd --cascade=orphan
        print_set OrderedReady | kubectl create -f -
        kubectl rollout status statefulset/etcd --timeout 7m
    fi
    retry etcdctl "$ordinals" endpoint health
    finish_set
}

delete() {
    stop_writer
    kubectl delete statefulsets,deployments,cronjobs --all
    kubectl delete pods --all --grace-period 1
    kubectl delete namespace "$namespace" --wait=false
    command kubectl delete pv -l "set=$namespace" --wait=false
    rm -rf "$dir" "/run/names/$domain"
}

damage() {
    local line=$1 directories=() pids=()
    for n in "${@:2}"; do
        directories+=("$(find_volume "$n")$data_path")
        id=$(kubectl get pod "etcd-$n" -o jsonpath='{.status.containerStatuses[0].containerID}')
        pids+=($(ctr -n k8s.io tasks ps "${id#*//}" | awk 'NR > 1 { print $1 }'))
    done
    # A probe's process may have ended meanwhile.
    kill -STOP "${pids[@]}" || true
    for directory in "${directories[@]}"; do env -C "$directory" bash -ec "$line"; done
    kill -KILL "${pids[@]}" || true
}

stop_writer() {
    systemctl stop "writer-$namespace-*"
}

if [ "$verb" = create ]; then
    mkdir -p "$dir"
    echo "$*" >"$dir/kind"
    : >"$dir/acknowledged"
fi
read -r kind switches <"$dir/kind"
# A kind defines $service, $selector, $labels, $data_path, create_dependencies, print_pod and finish_set.
. "$here/$kind.sh"
domain=$service.$namespace.svc.cluster.local scheme=$(choose tls https http) ordinals=$(choose single 0 '0 1 2')
claim="{storageClassName: $namespace, accessModes: [ReadWriteOnce], resources: {requests: {storage: 8Gi}}}"

case $verb in
create | delete | etcdctl | damage) "$verb" "$@" ;;
volume) find_volume "$1" ;;
data-dir) echo "$(find_volume "$1")$data_path" ;;
delete-volume)
    kubectl delete "pvc/data-etcd-$1" "pod/etcd-$1"
    retry kubectl wait "pvc/data-etcd-$1" --for 'jsonpath={.status.phase}=Bound'
    ;;
hold)
    kubectl set image "pod/etcd-$1" etcd=localhost/access:1
    kubectl wait "pod/etcd-$1" --for 'jsonpath={.status.containerStatuses[0].image}=localhost/access:1' --timeout 5m
    ;;
# With cgroup v1 in a container, systemd would not notice the end of the other processes.
start-writer) systemd-run --quiet --collect -p KillMode=process --unit "writer-$namespace-$$" "$0" "$namespace" write ;;
stop-writer) stop_writer ;;
write)
    while sleep 1; do
        key=/writes/$(date +%s%N)
        etcdctl "$ordinals" put "$key" written -w fields 2>/dev/null | sed -n "s|^.ClusterID. :|$key|p" >>"$dir/acknowledged" || true
    done
    ;;
acknowledged) cat "$dir/acknowledged" ;;
*) exit 2 ;;
esac
