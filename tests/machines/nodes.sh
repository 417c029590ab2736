#!/bin/bash
# Debian machines that can run containerd and a kubelet, and the operator's machine beside them. Needs root.
#
#   nodes.sh serve HOME BASE ETCD_DIR COUNT   boots them, prints a process id, and removes them when its standard input ends
#   nodes.sh on|cut HOME N                    boots node N, or kills all its processes; in the namespaces of that process
#
# As with machines.sh, there is no link to the outside. systemd-nspawn is not used, because a kubelet has to write to all cgroup
# controllers. The files of a node are in HOME/machines/N/root, also while it is off. Its /opt/kit has its scripts and etcd.
set -euo pipefail
PATH=/usr/sbin:/usr/bin:/sbin:/bin
verb=$1 home=$2
lab=$home/machines name=$(basename "$home") net=10.99.0
. "$(dirname "$0")/operator.sh"

is_cgroup_v2() { [ -e /sys/fs/cgroup/cgroup.controllers ]; }

# With cgroup v1, the nodes stay below the caller's cgroups and their limits. With v2, a cgroup with processes passes on no controllers.
list_cgroups() {
    if is_cgroup_v2; then
        echo /sys/fs/cgroup
        return
    fi
    while IFS=: read -r _ controller path; do
        controller=${controller#name=}
        [ ! -d "/sys/fs/cgroup/${controller:=unified}$path" ] || echo "/sys/fs/cgroup/$controller$path"
    done </proc/self/cgroup
}

create_cgroup() {
    mkdir -p "$1"
    is_cgroup_v2 || for file in cpuset.{cpus,mems}; do [ ! -e "$1/$file" ] || cat "$1/../$file" >"$1/$file"; done
}

boot() {
    ip link set "port$1" up
    (
        for folder in $(list_cgroups); do
            create_cgroup "$folder/$name"
            ! is_cgroup_v2 || sed 's/[^ ]\+/+&/g' "$folder/$name/cgroup.controllers" >"$folder/$name/cgroup.subtree_control"
            create_cgroup "$folder/$name/$1"
            echo $BASHPID >"$folder/$name/$1/cgroup.procs"
        done
        exec nsenter "--net=/run/netns/$1" unshare --mount --pid --ipc --uts --cgroup --fork --kill-child bash "$0" init "$home" "$1"
    ) </dev/null >>"$lab/$1/console" 2>&1 &
    echo $! >"$lab/$1/pid"
}

install_node() {
    local n=$1 root=$lab/$1/root
    local units=$root/etc/systemd/system
    mkdir -p "$root"
    # containerd cannot keep its overlays on another overlay, which HOME is in a container.
    truncate -s 32G "$lab/$n/disk.img"
    mkfs.ext4 -q -m 0 -O ^has_journal "$lab/$n/disk.img"
    mount -o loop,noinit_itable,nobarrier "$lab/$n/disk.img" "$root"
    cp -a "$lab"/base/{bin,sbin,lib*,etc,var,root,tmp} "$root"
    mkdir -p "$root"/{usr,opt/kit,proc,sys,dev,run,old}
    cp -r "$(dirname "$0")"/{kubeadm.sh,import-layer.sh,statefulset} "$2"/etcd{,ctl,utl} "$root/opt/kit"
    echo "node$n" >"$root/etc/hostname"
    printf '%s\n' '127.0.0.1 localhost' "$net.$n node$n" >"$root/etc/hosts"
    : >"$root/etc/resolv.conf"
    : >"$root/etc/machine-id"
    # Only sshd and the journal start, so that no unit changes a setting of the shared kernel.
    rm -rf "$units"/*.wants "$root/var/lib/dbus/machine-id"
    printf '%s\n' '[Unit]' Wants=systemd-journald.service DefaultDependencies=no >"$units/sysinit.target"
    for unit in systemd-{sysctl,binfmt,modules-load,pstore,random-seed,logind}.service proc-sys-fs-binfmt_misc.automount \
        {getty,timers}.target {sys-kernel-{debug,tracing,config},sys-fs-fuse-connections,dev-hugepages}.mount; do
        ln -sf /dev/null "$units/$unit"
    done
    mkdir "$units/multi-user.target.wants"
    ln -s /lib/systemd/system/ssh.service "$units/multi-user.target.wants"
    connect_machine "$n"
    ip netns exec "$n" sysctl -qw net.ipv4.ip_forward=1
}

# Mounts the file systems of the kernel below the current directory.
mount_kernel() {
    mount -t proc proc proc
    mount -t sysfs -o ro sysfs sys
    for folder in run dev; do mount -t tmpfs -o mode=755 tmpfs $folder; done
    cp -a /dev/{null,zero,full,random,urandom,tty} dev
    mkdir dev/{pts,shm}
    ln -s pts/ptmx dev/ptmx
    ln -s null dev/kmsg
    mount -t devpts -o newinstance,ptmxmode=666 devpts dev/pts
    # Only the sysctls of the node's network can be written. The kubelet requires some global ones, and gets private files instead.
    mount --bind proc/sys/net proc/sys/net
    mount --rbind proc/sys proc/sys
    mount -o remount,bind,ro proc/sys
    for setting in vm/overcommit_memory=1 kernel/panic=10 kernel/panic_on_oops=1; do
        echo "${setting#*=}" >"run/${setting#*/}"
        mount --bind "run/${setting#*/}" "proc/sys/${setting%=*}"
    done
    if is_cgroup_v2; then
        mount -t cgroup2 cgroup2 sys/fs/cgroup
        return
    fi
    mount -t tmpfs -o mode=755 tmpfs sys/fs/cgroup
    for controller in $(cut -d: -f2 proc/self/cgroup); do
        mount --mkdir -t cgroup -o "${controller/name=/none,name=}" cgroup "sys/fs/cgroup/${controller#name=}"
    done
    mount -o remount,ro sys/fs/cgroup
}

case $verb in
serve) serve "${@:2}" ;;
inside)
    set_up_operator "$3"
    for n in $(seq "$5"); do
        install_node "$n" "$4"
        boot "$n"
    done
    echo "$pid"
    cat >/dev/null
    ;;
init)
    [ $$ = 1 ]
    cd "$lab/$3/root"
    mount --bind -o ro "$lab/base/usr" usr
    mount_kernel
    pivot_root . old
    umount --lazy /old
    mount --make-rshared /
    exec env -i container=etcdsh /lib/systemd/systemd --log-target=journal
    ;;
on) boot "$3" ;;
cut)
    ip link set "port$3" down
    halt "$3" KILL
    ;;
esac
