# Functions for the test that follows etcdsh's advice. They run on a machine of nodes.sh, whose /opt/kit has the certificates.
#
# $layout says what starts etcd: a unit with an environment file (env), a config file (yaml) or flags (flags), Compose (docker),
# or a kubelet (pod). In each file, a setting has a line of its own.
PATH=/opt/bin:$PATH
n=$(tr -dc 0-9 </etc/hostname) net=10.99.0
ip=$net.$n data=/var/lib/etcd tls=/etc/etcd units=/etc/systemd/system
compose=/srv/app/docker-compose.yml manifest=/etc/kubernetes/manifests/etcd.yaml
. /run/layout 2>/dev/null || true

# The file with the command line, and the file with the settings. A manifest is prepared where no kubelet sees it.
case ${layout:-} in
docker) command_file=$compose ;;
pod) command_file=/etc/kubernetes/etcd.yaml ;;
*) command_file=$units/etcd.service ;;
esac
case ${layout:-} in
env) settings_file=$tls/etcd.env ;;
yaml) settings_file=$tls/etcd.yaml ;;
*) settings_file=$command_file ;;
esac

# write_line FILE LINE: replaces the line of that setting, or adds one in the form of its neighbours.
write_line() {
    LINE=$2 perl -0pi -e '
        my $line = $ENV{LINE};
        my ($key, $kind) = $line =~ /^((--|ETCD_|)[^=:]+[=:])/;
        my $frame = $kind ? qr/^([ -]*?)\Q$kind\E\w.*?( \\|)$/m : qr/^()\w.*()$/m;
        s/^([ -]*?)\Q$key\E.*?( \\|)$/$1$line$2/m or s/$frame/$1$line$2\n$&/' "$1"
}

# remove_line FILE NAME
remove_line() { KEY=$2 perl -ni -e 'print unless /^[ -]*?\Q$ENV{KEY}\E[=:]/' "$1"; }

spell() {
    local name=${1^^}
    case $layout in
    env | docker) echo "ETCD_${name//-/_}${2:+=$2}" ;;
    yaml) echo "$1${2:+: $2}" ;;
    *) echo "--$1${2:+=$2}" ;;
    esac
}

put() { write_line "$settings_file" "$(spell "$1" "$2")"; }
drop() { remove_line "$settings_file" "$(spell "$1")"; }
flag() { write_line "$command_file" "--$1"; }
unit() { sed -i "/^\[Service\]/a $1" $units/etcd.service; }
list_members() { for m in 1 2 3; do echo "${2:-node$m}=https://$1.$m:2380"; done | paste -sd,; }

print_tls() { printf "$1%s\n" "cert-file $tls/$2.crt" "key-file $tls/$2.key" "trusted-ca-file $tls/ca.crt" 'client-cert-auth true'; }

print_settings() {
    printf '%s\n' "name node$n" "data-dir $data" "listen-client-urls https://$ip:2379,https://127.0.0.1:2379" \
        "advertise-client-urls https://$ip:2379" {listen,initial-advertise}"-peer-urls https://$ip:2380" \
        "initial-cluster $(list_members $net)" 'initial-cluster-state new' 'heartbeat-interval 200' 'election-timeout 2000'
    if [ "$layout" = yaml ]; then
        echo client-transport-security: && print_tls '  ' server && echo peer-transport-security: && print_tls '  ' peer
    else
        print_tls '' server && print_tls peer- peer
    fi
}

# Prints each setting after a prefix, and before a suffix.
print_lines() { print_settings | while read -r name value; do echo "$1$(spell "$name" "$value")${2:-}"; done; }

write_unit() {
    printf '%s\n' '[Service]' Type=notify User=etcd Environment=GOMAXPROCS=1 "Restart=$policy" RestartSec=3s
    [ "$layout" != env ] || { echo "EnvironmentFile=$settings_file" && print_lines '' >"$settings_file"; }
    echo 'ExecStart=/opt/bin/etcd \'
    [ "$layout" != flags ] || print_lines '  ' ' \'
    if [ "$layout" = yaml ]; then
        echo "  --config-file=$settings_file \\"
        print_settings | sed 's/\([a-z]\) /\1: /' >"$settings_file"
    fi
    printf '%s\n' '  --log-level=info \' '  --logger=zap' '[Install]' WantedBy=multi-user.target
}

write_service() {
    printf '%s\n' services: '  etcd:' '    image: localhost/etcd' '    network_mode: host' "    restart: ${policy/on-abnormal/'"no"'}" \
        "    volumes: [\"$data:$data\", \"$tls:$tls:ro\"]" '    command:' '    - etcd' '    - --log-level=info' '    environment:'
    print_lines '    - '
}

write_manifest() {
    printf '%s\n' 'apiVersion: v1' 'kind: Pod' 'metadata: {name: etcd, namespace: kube-system}' spec: '  hostNetwork: true' \
        '  containers:' '  - name: etcd' "    image: $(cat /opt/kit/image)" '    command:' '    - etcd' '    - --log-level=info'
    print_lines '    - '
    printf '%s\n' '    volumeMounts:' "    - {name: data, mountPath: $data}" "    - {name: tls, mountPath: $tls}" '  volumes:' \
        "  - {name: data, hostPath: {path: $data, type: DirectoryOrCreate}}" "  - {name: tls, hostPath: {path: $tls}}"
}

# Prepares a machine once. Its second address is on another network.
prepare() {
    mkdir -p /opt/bin /srv/{app,disk} $data ~/.ssh
    ln -s /opt/kit/etcdsh /opt/bin
    install -m 600 /opt/kit/key ~/.ssh/id_ed25519
    echo "* $(cat /etc/ssh/ssh_host_ed25519_key.pub)" >~/.ssh/known_hosts
    echo 'KexAlgorithms curve25519-sha256' >~/.ssh/config
    ip address add "10.99.1.$n/24" dev eth0
    mount -t tmpfs -o size=400m disk /srv/disk
}

# Removes all that a case has left.
clear_case() {
    pkill -x intruder || true
    while ip rule delete priority 7 2>/dev/null; do :; done
    rm -rf /etc/kubernetes/{manifests/*,etcdsh-parked,etcd.yaml}
    case ${layout:-} in
    docker) docker ps -aq | xargs -r docker rm -f >/dev/null ;;
    pod) systemctl start kubelet && while pkill -KILL -x etcd || [ -n "$(ctr -n k8s.io tasks ls -q)" ]; do sleep 0.5; done ;;
    *) { systemctl kill -s KILL etcd; systemctl stop etcd; systemctl reset-failed; } 2>/dev/null || true ;;
    esac
    # A check that has reached its time limit can leave a process that still reads the disk.
    ! mountpoint -q $data || { mount -o remount,rw $data && umount --lazy $data; }
    rm -rf {$units,/run/systemd/system}/etcd.service* $tls $data/* /srv/disk/* /var/log/pods/* ~/.config/etcdsh ~/.local/state/etcdsh
    journalctl -q --rotate --vacuum-time=1us
}

# Installs etcd with an empty disk, and does not start it.
install_etcd() {
    id etcd >/dev/null 2>&1 || useradd -r -u 1001 etcd
    install /opt/kit/etcd /opt/bin/etcd
    install -d $tls /srv/disk/etcd
    for name in server peer; do for end in crt key; do cp /opt/kit/kit-member.$end $tls/$name.$end; done; done
    for name in ca.crt client.crt client.key; do cp /opt/kit/kit-$name $tls/$name; done

    echo "/srv/disk/etcd $data none bind,nofail" >/etc/fstab
    mount $data
    chown -R etcd: $tls $data
    chmod 700 $data

    case $layout in
    docker) write_service ;;
    pod) write_manifest ;;
    *) write_unit ;;
    esac >"$command_file"
    [[ $layout = docker || $layout = pod ]] || systemctl -q enable etcd
}

start_etcd() {
    case $layout in
    docker) docker-compose -f $compose up -d 2>/dev/null || true ;;
    pod) mv "$command_file" $manifest ;;
    *) systemctl daemon-reload && { systemctl start --no-block etcd || true; } ;;
    esac
}

stop_etcd() {
    case $layout in
    docker) docker ps -q | xargs -r docker stop >/dev/null ;;
    pod) mv $manifest "$command_file" && while pgrep -x etcd >/dev/null; do sleep 0.3; done && rm -rf /var/log/pods/* ;;
    *) systemctl stop etcd ;;
    esac
}

# Removes the member of this machine, and adds it again. Its settings still say that the cluster is new.
add_again() {
    local ctl="/opt/kit/etcdctl --endpoints=https://$net.2:2379 --cacert=$tls/ca.crt --cert=$tls/client.crt --key=$tls/client.key"
    for _ in {1..40}; do $ctl member remove "$($ctl member list | grep -F "$ip:2380" | cut -d, -f1)" && break || sleep 0.5; done
    for _ in {1..40}; do $ctl member add "node$n" --peer-urls="https://$ip:2380" && return || sleep 0.5; done
    false
}

# Frees the space that the WAL has reserved.
shrink_wal() {
    for wal in $(find "$data" -name '*.wal'); do cp --sparse=always "$wal" /tmp/wal && cp --sparse=always /tmp/wal "$wal"; done
}

# Waits until the start has failed, or etcd has run for some seconds.
settle() {
    for _ in {1..60}; do [[ $layout != pod || -n $(find /var/log/pods -name '*.log' -size +0) ]] && break || sleep 0.5; done
    sleep 1
    while age=$(ps -C etcd -o etimes= | head -n 1) && [ -n "$age" ] && [ "$age" -lt 4 ]; do sleep 0.3; done
}
