#!/bin/bash
# Prepares node1 for the StatefulSets of set.sh, after kubeadm.sh. It runs on that node.
#
#   node.sh prepare      builds the images, and starts DNS for the node and its pods
#   node.sh etcdsh       builds an image like the packaged one from /opt/kit/etcdsh, with the libraries in /opt/kit/libraries
#   node.sh kubeconfig   prints a kubeconfig for the user `operator`, who has the role `edit` in the namespace of each set
set -euo pipefail
here=$(dirname "$0") kit=/opt/kit dns=10.97.0.10
export KUBECONFIG=/etc/kubernetes/admin.conf GOMAXPROCS=1

# Copies the programs of Debian packages to ./root, with their libraries.
copy_packages() {
    local programs
    programs=$(dpkg -L "$@" | grep -E '^(/usr)?/bin/.')
    cp -L --parents $programs $(ldd $programs 2>/dev/null | grep -oP '\s\K/lib\S+' | sort -u) root
}

import_root() {
    tar -C root -cf layer.tar .
    $kit/import-layer.sh "$@"
}

build_images() (
    cd "$(mktemp -d)"
    ctr -n k8s.io images tag --force "$(ctr -n k8s.io images list -q | grep -m 1 /etcd:3)" localhost/etcd:plain

    # A part of debian:12-slim.
    mkdir -p root/{etc,usr/{bin,lib,lib64}}
    mkdir -m 1777 root/tmp
    ln -s usr/{bin,lib,lib64} root
    grep -E '^(root|nobody):' /etc/passwd >root/etc/passwd
    copy_packages bash coreutils dash diffutils findutils grep gzip hostname libc-bin mawk sed tar util-linux
    ln -s mawk root/usr/bin/awk
    import_root localhost/access:1 '"Cmd": ["bash"]'

    local scripts=/opt/bitnami/scripts/etcd
    export IMAGE_BIN=/opt/bitnami/etcd/bin
    install -D -t root$IMAGE_BIN $kit/etcd*
    for script in entrypoint run healthcheck prestop; do install -D "$here/bitnami-image.sh" root$scripts/$script.sh; done
    local fields="\"User\": \"1001\", \"Entrypoint\": [\"$scripts/entrypoint.sh\"], \"Cmd\": [\"$scripts/run.sh\"]"
    import_root localhost/bitnami/etcd:old "$fields"
    rm root$scripts/prestop.sh
    import_root localhost/bitnami/etcd:current "$fields"
    rm -r "$PWD"
)

build_etcdsh_image() (
    cd "$(mktemp -d)"
    mv $kit/libraries root
    install -D -t root/usr/bin $kit/etcdsh
    chmod -R a+rX root
    import_root localhost/etcdsh:1 '"User": "65532:65532", "Entrypoint": ["/usr/bin/etcdsh"]'
    rm -r "$PWD"
)

# Keeps a file in /run/names for each headless service.
watch_names() {
    local template='{{.metadata.namespace}} {{index .metadata.labels "kubernetes.io/service-name"}}
        {{- range .endpoints}}{{if and .hostname .conditions.ready}} {{.hostname}}={{index .addresses 0}}{{end}}{{end}}{{"\n"}}'
    mkdir -p /run/names
    kubectl get endpointslices --all-namespaces --watch -o go-template="$template" | while read -r namespace service pods; do
        domain=$service.$namespace.svc.cluster.local
        for pod in $pods; do echo "${pod#*=} ${pod%=*}.$domain $domain"; done >/run/names/.new
        mv /run/names/{.new,"$domain"}
    done
}

case $1 in
prepare)
    # On a busy machine the controllers would lose their leases, and exit.
    sed -i 's/--leader-elect=true/--leader-elect=false/' /etc/kubernetes/manifests/kube-{controller-manager,scheduler}.yaml
    install -D $KUBECONFIG ~/.kube/config
    build_images
    ip address add $dns/32 dev lo
    echo "nameserver $dns" >/etc/resolv.conf
    systemd-run --quiet --unit names -p Restart=always -p RestartSec=3 "$0" names
    systemd-run --quiet --unit dns "$here/dns.pl" $dns /run/names
    ;;
images) build_images ;;
etcdsh) build_etcdsh_image ;;
names) watch_names ;;
kubeconfig) kubeadm kubeconfig user --config ~/kubeadm.yaml --client-name operator ;;
esac
