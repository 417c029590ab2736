#!/bin/bash
# Three Debian machines with systemd, sshd, sudo and etcd, and the operator's machine beside them. Needs root.
#
#   machines.sh serve HOME BASE ETCD   boots them, prints a process id, and removes them when its standard input ends
#   machines.sh serve HOME BASE ETCD N the same with N machines, each with an etcd of its own as a package leaves it
#   machines.sh on|off|cut HOME N      boots machine N, shuts it down, or cuts its power; in the namespaces of that process
#
# All processes, mounts and addresses are in new namespaces, which have no link to the outside. BASE is the Debian of `cargo xtask setup`,
# and HOME/tls has the certificates.
set -euo pipefail
PATH=/usr/sbin:/usr/bin:/sbin:/bin
verb=$1 home=$2
lab=$home/machines name=$(basename "$home") net=10.99.0
. "$(dirname "$0")/operator.sh"

# The hierarchies that systemd uses.
list_cgroups() {
    for folder in /sys/fs/cgroup{,/unified,/systemd}; do
        [ ! -e "$folder/cgroup.procs" ] || echo "$folder"
    done
}

mount_disks() {
    local machine=$lab/$1
    mount -o loop,noinit_itable "$machine/system.img" "$machine/system"
    mkdir -p "$machine"/system/{upper,work}
    mount -t overlay overlay -o "lowerdir=$lab/programs:$lab/base,upperdir=$machine/system/upper,workdir=$machine/system/work" "$machine/root"
    mount --mkdir -o loop,noinit_itable "$machine/data.img" "$machine/root/var/lib/etcd"
}

# Becomes machine N, for one boot. systemd-nspawn gives each one a new boot ID.
run_machine() {
    local n=$1 libraries
    libraries=$(dirname "$lab"/base/usr/lib/*-linux-*/systemd)
    echo $BASHPID >"$lab/$n/pid"
    # systemd-nspawn would put all machines into the same cgroups.
    for folder in $(list_cgroups); do
        mkdir -p "$folder/$name/$n"
        echo $BASHPID >"$folder/$name/$n/cgroup.procs"
    done
    exec "$libraries"/ld-linux-* --library-path "$libraries/systemd:$libraries" "$lab/base/usr/bin/systemd-nspawn" --quiet --boot \
        --keep-unit --register=no --directory "$lab/$n/root" --machine "infra$n" --network-namespace-path "/run/netns/$n" \
        --console=pipe --link-journal=no --resolv-conf=off --timezone=off
}

boot() {
    ip link set "port$1" up
    # systemd-nspawn exits with 133 if the machine has asked for a reboot.
    until (run_machine "$1") || [ $? != 133 ]; do
        remove_cgroups "$name/$1"
    done </dev/null >>"$lab/$1/console" 2>&1 &
}

print_settings() {
    local url=https://$net.$1
    printf '%s\n' "name infra$1" "data-dir /var/lib/etcd" "listen-client-urls $url:2379" "advertise-client-urls $url:2379" \
        "listen-peer-urls $url:2380" "initial-advertise-peer-urls $url:2380" "initial-cluster-state new" \
        "heartbeat-interval 300" "election-timeout 3000" \
        "initial-cluster infra1=https://$net.1:2380,infra2=https://$net.2:2380,infra3=https://$net.3:2380"
}

print_tls() {
    printf "$1%s\n" "cert-file /etc/etcd/lab-member.crt" "key-file /etc/etcd/lab-member.key" "trusted-ca-file /etc/etcd/lab-ca.crt" \
        "client-cert-auth true"
}

# Three ways in which people set etcd up: 1 has an environment file, 2 a config file, 3 flags.
write_unit() {
    local root=$lab/$1/root start=/usr/local/bin/etcd more=
    case ${packaged:+package}$1 in
    package*)
        more=$'Environment=ETCD_NAME=%H ETCD_DATA_DIR=/var/lib/etcd/default\nEnvironmentFile=-/etc/default/etcd'
        ;;
    1)
        more=EnvironmentFile=/etc/etcd/etcd.env
        { print_settings 1 && print_tls '' && print_tls peer-; } |
            while read -r flag value; do flag=${flag^^} && echo "ETCD_${flag//-/_}=$value"; done >"$root/etc/etcd/etcd.env"
        ;;
    2)
        start+=' --config-file=/etc/etcd/etcd.yaml'
        { print_settings 2 && for side in client peer; do echo "$side-transport-security:" && print_tls '  '; done; } |
            sed 's/\([a-z]\) /\1: /' >"$root/etc/etcd/etcd.yaml"
        ;;
    3) start+=$({ print_settings 3 && print_tls '' && print_tls peer-; } | xargs printf ' \\\n  --%s=%s') ;;
    esac
    printf '%s\n' '[Unit]' After=network.target '[Service]' Type=notify User=etcd "$more" "ExecStart=$start" Restart=on-failure \
        '[Install]' WantedBy=multi-user.target >"$root/etc/systemd/system/etcd.service"
}

install_machine() {
    local n=$1 root=$lab/$1/root
    mkdir -p "$lab/$n"/{root,system}
    for disk in system data; do
        truncate -s 1G "$lab/$n/$disk.img"
        mkfs.ext4 -q -m 0 -E lazy_journal_init=1 "$lab/$n/$disk.img"
    done
    mount_disks "$n"
    echo "infra$n" >"$root/etc/hostname"
    printf '127.0.0.1 localhost\n127.0.1.1 infra%s\n' "$n" >"$root/etc/hosts"
    : >"$root/etc/resolv.conf"
    cp -r "$home/tls" "$root/etc/etcd"
    connect_machine "$n"
    echo 'ops ALL=(ALL) NOPASSWD: ALL' >"$root/etc/sudoers.d/ops"
    write_unit "$n"
    chroot "$root" sh -ec 'useradd -r etcd; useradd -m -s /bin/bash ops; chown -R etcd: /etc/etcd /var/lib/etcd
        rm -f /etc/systemd/system/timers.target.wants/*; systemctl --quiet enable etcd'
    sync -f "$root" "$root/var/lib/etcd"
}

case $verb in
serve) serve "${@:2}" ;;
inside)
    set_up_operator "$3"
    install -D "$4" "$lab/programs/usr/local/bin/etcd"
    packaged=${5:-}
    for n in $(seq "${packaged:-3}"); do
        install_machine $n
        boot $n
    done
    echo "$pid"
    cat >/dev/null
    ;;
on) boot "$3" ;;
off)
    halt "$3" RTMIN+4
    ip link set "port$3" down
    ;;
cut)
    ip link set "port$3" down
    halt "$3" KILL
    # What was not synced is still in memory, so copies of the disks lack it.
    for disk in "$lab/$3"/*.img; do cp --sparse=always "$disk" "$disk.cut"; done
    umount --lazy "$lab/$3"/{root,system}
    for disk in "$lab/$3"/*.img; do mv "$disk.cut" "$disk"; done
    mount_disks "$3"
    ;;
esac
