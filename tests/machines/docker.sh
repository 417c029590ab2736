# Starts Docker on a machine of nodes.sh, and builds the image localhost/etcd, which has no shell. It runs on that machine.

# Nothing asks for higher limits or for protection from the OOM killer, because the host may lack CAP_SYS_RESOURCE.
for unit in containerd docker; do
    install -D -m 644 /dev/stdin /etc/systemd/system/$unit.service.d/limits.conf <<END
[Service]
Environment=GOMAXPROCS=1
ExecStartPre=
OOMScoreAdjust=0
LimitNOFILE=$(ulimit -Hn)
LimitNPROC=$(ulimit -Hu | sed s/unlimited/infinity/)
END
done
install -D -m 644 /dev/stdin /etc/docker/daemon.json <<END
{"oom-score-adjust": 0, "exec-opts": ["native.cgroupdriver=cgroupfs"]}
END
systemctl --quiet enable --now docker

# A new volume gets the owner of the image's directory.
cd "$(mktemp -d)"
install -D -t usr/local/bin /opt/kit/etcd
install -d -m 700 -o 1001 -g 1001 data
tar -c usr data | docker import -c 'ENV PATH=/usr/local/bin GOMAXPROCS=1' -c 'USER 1001:1001' - localhost/etcd
