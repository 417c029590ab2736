#!/bin/bash
# Makes a machine of nodes.sh a control plane node: node1 runs `kubeadm init`, and the others join it. It runs on that machine.
# With the argument `standalone`, it only starts a kubelet, for static pods.
#
# The images are built from local programs. Pods have a network on their own node, but there is no DNS and no kube-proxy.
set -euo pipefail
kit=$(dirname "$0") host=$(cat /etc/hostname) version=$(kubeadm version -o short)
n=${host#node} units=/etc/systemd/system
ip=10.99.0.$n
# Only the other nodes can reach this one.
token=etcdsh.0000000000000000 key=$(printf %064d 0)

find_image() {
    kubeadm config images list --kubernetes-version "$version" --image-repository localhost | grep "/$1:"
}

# Imports the image that kubeadm expects under a name. The further arguments are its command in JSON, and its static programs.
import_image() (
    cd "$(mktemp -d -p /run)"
    mkdir -p usr/local/bin
    ln -s "${@:3}" usr/local/bin
    # Those of Kubernetes still need the loader.
    tar -chf layer.tar usr -C / $(cd / && echo lib*/ld-linux-*)
    "$kit/import-layer.sh" "$(find_image "$1")" "\"Cmd\": $2"
    rm -r "$PWD"
)

# Nothing asks for higher limits or for protection from the OOM killer, because the host may lack CAP_SYS_RESOURCE.
install -D -m 644 /dev/stdin $units/containerd.service.d/limits.conf <<END
[Service]
Environment=GOMAXPROCS=1
ExecStartPre=
OOMScoreAdjust=0
LimitNOFILE=$(ulimit -Hn)
LimitNPROC=$(ulimit -Hu | sed s/unlimited/infinity/)
END
cat >/etc/containerd/config.toml <<END
version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "$(find_image pause)"
restrict_oom_score_adj = true
disable_apparmor = true
cni = { bin_dir = "/usr/lib/cni", conf_dir = "/etc/cni/net.d" }
END
install -D -m 644 /dev/stdin /etc/cni/net.d/10-pods.conflist <<END
{"cniVersion": "0.4.0", "name": "pods", "plugins": [{"type": "bridge", "bridge": "cni0", "isGateway": true, "ipMasq": true,
  "ipam": {"type": "host-local", "subnet": "10.98.$n.0/24", "routes": [{"dst": "10.96.0.0/14"}]}}]}
END
cat >$units/kubelet.service <<'END'
[Unit]
After=containerd.service
StartLimitIntervalSec=0
[Service]
Environment=GOMAXPROCS=1
EnvironmentFile=-/var/lib/kubelet/kubeadm-flags.env
ExecStart=/usr/local/bin/kubelet --config=/var/lib/kubelet/config.yaml --kubeconfig=/etc/kubernetes/kubelet.conf \
  --bootstrap-kubeconfig=/etc/kubernetes/bootstrap-kubelet.conf $KUBELET_KUBEADM_ARGS
Restart=always
RestartSec=10
[Install]
WantedBy=multi-user.target
END
systemctl --quiet enable containerd kubelet
systemctl start containerd

import_image pause '["busybox", "sleep", "99999999"]' /bin/busybox
import_image etcd '["etcd"]' "$kit"/etcd{,ctl,utl}
print_kubelet_config() {
    cat <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
cgroupDriver: cgroupfs
volumePluginDir: /var/lib/flex
oomScoreAdj: 0
maxOpenFiles: $(ulimit -Hn)
protectKernelDefaults: true
END
}

if [ "${1:-}" = standalone ]; then
    find_image etcd >"$kit/image"
    mkdir -p /etc/kubernetes/manifests /var/lib/kubelet
    {
        print_kubelet_config
        printf '%s\n' 'staticPodPath: /etc/kubernetes/manifests' 'fileCheckFrequency: 2s' 'enableServer: false' \
            'authentication: {webhook: {enabled: false}}' 'authorization: {mode: AlwaysAllow}' 'failSwapOn: false'
    } >/var/lib/kubelet/config.yaml
    sed -i -e 's/ --kubeconfig.*//' -e '/--bootstrap-kubeconfig/d' $units/kubelet.service
    systemctl daemon-reload
    exec systemctl start kubelet
fi
for program in kube-{apiserver,controller-manager,scheduler}; do import_image "$program" '[]' "/usr/local/bin/$program"; done

cat >kubeadm.yaml <<END
apiVersion: kubeadm.k8s.io/v1beta4
nodeRegistration: {taints: [], imagePullPolicy: Never, kubeletExtraArgs: [{name: node-ip, value: $ip}]}
END
if [ "$n" != 1 ]; then
    cat >>kubeadm.yaml <<END
kind: JoinConfiguration
controlPlane: {localAPIEndpoint: {advertiseAddress: $ip}, certificateKey: "$key"}
discovery: {bootstrapToken: {apiServerEndpoint: "10.99.0.1:6443", token: $token, unsafeSkipCAVerification: true}}
END
    exec kubeadm join --config kubeadm.yaml
fi
cat >>kubeadm.yaml <<END
kind: InitConfiguration
localAPIEndpoint: {advertiseAddress: $ip}
certificateKey: "$key"
bootstrapTokens: [{token: $token}]
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
kubernetesVersion: $version
imageRepository: localhost
controlPlaneEndpoint: $ip:6443
encryptionAlgorithm: ECDSA-P256
networking: {serviceSubnet: 10.97.0.0/24}
controllerManager: {extraArgs: [{name: flex-volume-plugin-dir, value: /var/lib/flex}]}
dns: {disabled: true}
proxy: {disabled: true}
---
$(print_kubelet_config)
END
exec kubeadm init --config kubeadm.yaml --upload-certs
