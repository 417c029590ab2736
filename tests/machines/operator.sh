# What machines.sh and nodes.sh share: the operator's machine and its switch. They define $lab, $name, $net and list_cgroups.

# Sets up the new namespaces of this process, for machines with the system in a directory. Sets $pid to its id outside of them.
set_up_operator() {
    # This /proc is still the outer one.
    read -r pid _ </proc/self/stat
    mount -t proc proc /proc
    mount -t tmpfs tmpfs /run
    umask 022
    mkdir -p "$lab"
    ln -s "$1" "$lab/base"
    ssh-keygen -q -t ed25519 -N '' -f "$lab/key"
    echo "$net.* $(cat "$1/etc/ssh/ssh_host_ed25519_key.pub")" >"$lab/known_hosts"
    printf '%s\n' "IdentityFile $lab/key" "UserKnownHostsFile $lab/known_hosts" 'KexAlgorithms curve25519-sha256' >"$lab/ssh_config"
    mount --bind "$lab/ssh_config" /etc/ssh/ssh_config
    ip link add switch address 02:00:00:00:00:fe type bridge
    ip address add "$net.254/24" dev switch
    for link in lo switch; do ip link set "$link" up; done
}

# Gives machine N a network namespace with a port on the switch, and lets the operator log in.
connect_machine() {
    cp "$lab/key.pub" "$lab/$1/root/etc/ssh/keys"
    echo 'AuthorizedKeysFile /etc/ssh/keys' >"$lab/$1/root/etc/ssh/sshd_config.d/keys.conf"
    ip netns add "$1"
    ip link add "port$1" master switch type veth peer name eth0 netns "$1"
    ip -n "$1" address add "$net.$1/24" dev eth0
    for link in lo eth0; do ip -n "$1" link set "$link" up; done
}

# Sends a signal to the systemd of machine N, and waits for its end.
halt() {
    local pid
    pid=$(cat "$lab/$1/pid")
    kill "-$2" "$(pgrep -P "$pid")"
    timeout 120 tail -s 0.05 --pid "$pid" -f /dev/null
    remove_cgroups "$name/$1"
}

remove_cgroups() {
    for folder in $(list_cgroups); do [ ! -d "$folder/$1" ] || find "$folder/$1" -depth -type d -exec rmdir {} +; done
}

# Runs the verb `inside` of the script in new namespaces.
serve() {
    local code=0
    unshare --mount --net --pid --fork --kill-child bash "$0" inside "$@" || code=$?
    remove_cgroups "$name"
    exit $code
}
