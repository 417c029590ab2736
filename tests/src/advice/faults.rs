//! The faults, as shell lines with the functions of `tests/machines/advice.sh`. Each runs while etcd is stopped.

pub(super) struct Fault {
    pub(super) name: &'static str,
    pub(super) inject: &'static str,
    /// For a cause beyond etcdsh's reach: the words that name it, and the line that lifts it.
    pub(super) outside: Option<(&'static str, &'static str)>,
    pub(super) layouts: &'static [&'static str],
    pub(super) has_data: &'static [bool],
    pub(super) victims: &'static [&'static [usize]],
    pub(super) checks: &'static [&'static str],
    /// A line that runs on all machines before their first start.
    pub(super) before: &'static str,
}

const HEALTH: &str = "etcdsh health";
const DOCTOR: &str = "etcdsh doctor --sample 500ms";

const UNITS: &[&str] = &["env", "yaml", "flags"];
/// The layouts in which etcd does not run as root.
const AS_USER: &[&str] = &["env", "yaml", "flags", "docker"];
const ONE: &[&[usize]] = &[&[1], &[3]];
const ALL: &[&[usize]] = &[&[1, 2, 3]];
const NEW: &[bool] = &[false];
const DATA: &[bool] = &[true];

const ANY: Fault = Fault {
    name: "",
    inject: "true",
    outside: None,
    layouts: &["env", "yaml", "flags", "docker", "pod"],
    has_data: &[false, true],
    victims: &[&[1], &[3], &[1, 2, 3], &[1, 2, 3]],
    checks: &[HEALTH, DOCTOR],
    before: "true",
};
const UNIT: Fault = Fault { layouts: UNITS, ..ANY };
const PUT_BINARY_BACK: &str = "install /opt/kit/etcd /opt/bin/etcd";
const PUT_PAIR_BACK: &str = "for end in crt key; do install -o etcd /opt/kit/kit-member.$end $tls/peer.$end; done";

pub(super) static FAULTS: &[Fault] = &[
    // Settings.
    Fault { name: "misspelled_flag", inject: "flag max-wal=9", ..ANY },
    Fault { name: "removed_flag", inject: "flag enable-v2=true", ..ANY },
    Fault { name: "size_with_unit", inject: "put quota-backend-bytes 8GB", ..ANY },
    Fault { name: "short_election", inject: "put heartbeat-interval 500", ..ANY },
    Fault {
        name: "retention_in_days",
        inject: "put auto-compaction-mode periodic; put auto-compaction-retention 1d",
        ..ANY
    },
    Fault { name: "flag_and_variable", inject: "put log-level info", layouts: &["env", "docker"], ..ANY },
    Fault { name: "force_new_cluster", inject: "put force-new-cluster true", has_data: DATA, victims: ONE, ..ANY },
    // Addresses.
    Fault { name: "foreign_listen_address", inject: "put listen-peer-urls https://$net.1$n:2380", ..ANY },
    Fault { name: "listen_at_name", inject: "put listen-peer-urls https://node$n:2380", ..ANY },
    Fault { name: "url_without_scheme", inject: "put listen-peer-urls $ip:2380", ..ANY },
    Fault {
        name: "overlapping_listeners",
        inject: "put listen-client-urls https://0.0.0.0:2379,https://127.0.0.1:2379",
        ..ANY
    },
    Fault {
        name: "no_client_url",
        inject: "drop advertise-client-urls",
        layouts: &["env", "flags", "docker", "pod"],
        ..ANY
    },
    Fault { name: "peers_on_loopback", inject: "put listen-peer-urls https://127.0.0.1:2380", victims: ALL, ..ANY },
    Fault {
        name: "clients_on_loopback",
        inject: "put listen-client-urls https://127.0.0.1:2379",
        checks: &[DOCTOR],
        ..ANY
    },
    // The settings of the first start.
    Fault { name: "unlisted_name", inject: "put name etcd$n", has_data: NEW, ..ANY },
    Fault {
        name: "other_advertised_port",
        inject: "put initial-advertise-peer-urls https://$ip:2390",
        has_data: NEW,
        ..ANY
    },
    Fault {
        name: "listed_at_other_network",
        inject: "put initial-cluster $(list_members 10.99.1)",
        has_data: NEW,
        ..ANY
    },
    Fault {
        name: "one_name_for_all",
        inject: "put name node; put initial-cluster $(list_members $net node)",
        has_data: NEW,
        victims: ALL,
        ..ANY
    },
    Fault {
        name: "urls_without_host",
        inject: "put listen-peer-urls https://:2380; put initial-advertise-peer-urls https://:2380; \
                 put listen-client-urls https://:2379,https://127.0.0.1:2379; put advertise-client-urls https://:2379",
        has_data: NEW,
        victims: ALL,
        ..ANY
    },
    Fault { name: "joins_nothing", inject: "put initial-cluster-state existing", has_data: NEW, victims: ALL, ..ANY },
    Fault { name: "other_token", inject: "put initial-cluster-token t$n", has_data: NEW, ..ANY },
    Fault {
        name: "started_alone",
        before: "drop initial-cluster; put initial-advertise-peer-urls http://localhost:2380",
        inject: "put initial-cluster $(list_members $net); put initial-advertise-peer-urls https://$ip:2380",
        has_data: DATA,
        victims: ALL,
        layouts: &["env", "flags"],
        ..ANY
    },
    // Owners and modes.
    Fault { name: "data_of_root", inject: "chown -R root: $data", layouts: AS_USER, ..ANY },
    Fault { name: "private_config", inject: "chmod 600 $settings_file", layouts: &["yaml"], ..ANY },
    Fault {
        name: "private_key",
        inject: "chown root: $tls/peer.key; chmod 600 $tls/peer.key",
        layouts: AS_USER,
        ..ANY
    },
    Fault {
        name: "security_module",
        inject: "unit InaccessiblePaths=$data",
        outside: Some(("SELinux", "sed -i /Inaccessible/d $command_file; systemctl daemon-reload")),
        ..UNIT
    },
    // Certificates.
    Fault { name: "missing_key", inject: "rm $tls/peer.key", outside: Some(("peer.key", PUT_PAIR_BACK)), ..ANY },
    Fault {
        name: "other_key",
        inject: "cp $tls/client.key $tls/peer.key",
        outside: Some(("peer.key", PUT_PAIR_BACK)),
        ..ANY
    },
    Fault {
        name: "foreign_ca",
        inject: "for end in crt key; do cp /opt/kit/other-member.$end $tls/peer.$end; done",
        outside: Some((" CA ", PUT_PAIR_BACK)),
        victims: ALL,
        ..ANY
    },
    // The program and its supervisor.
    Fault {
        name: "missing_binary",
        inject: "rm /opt/bin/etcd",
        outside: Some(("/opt/bin/etcd", PUT_BINARY_BACK)),
        ..UNIT
    },
    Fault { name: "binary_not_executable", inject: "chmod 644 /opt/bin/etcd", ..UNIT },
    Fault {
        name: "other_architecture",
        inject: "printf '\\7' | dd of=/opt/bin/etcd bs=1 seek=18 conv=notrunc status=none",
        outside: Some(("architecture", PUT_BINARY_BACK)),
        ..UNIT
    },
    Fault {
        name: "older_binary",
        inject: "install /opt/kit/etcd-3.4 /opt/bin/etcd",
        outside: Some(("etcd version", PUT_BINARY_BACK)),
        has_data: DATA,
        ..UNIT
    },
    Fault {
        name: "missing_environment_file",
        inject: "unit EnvironmentFile=$tls/more.env",
        outside: Some(("more.env", "touch $tls/more.env")),
        ..UNIT
    },
    Fault {
        name: "missing_user",
        inject: "userdel etcd",
        outside: Some(("user etcd", "useradd -r -u 1001 etcd")),
        ..UNIT
    },
    Fault {
        name: "missing_working_directory",
        inject: "unit WorkingDirectory=$tls/work",
        outside: Some(("/etc/etcd/work", "mkdir $tls/work")),
        ..UNIT
    },
    Fault {
        name: "failing_start_command",
        inject: "unit ExecStartPre=/bin/false",
        outside: Some(("/bin/false", "sed -i /ExecStartPre/d $command_file; systemctl daemon-reload")),
        ..UNIT
    },
    Fault {
        name: "few_files",
        inject: "unit LimitNOFILE=12",
        outside: Some(("LimitNOFILE", "sed -i /LimitNOFILE/d $command_file; systemctl daemon-reload")),
        ..UNIT
    },
    Fault {
        name: "manifest_copy",
        inject: "cp $command_file $manifest.backup; write_line $manifest.backup --max-wal=9; sleep 4",
        layouts: &["pod"],
        has_data: DATA,
        ..ANY
    },
    // The host and the network.
    Fault {
        name: "port_in_use",
        inject: "systemd-run -q --collect perl -MIO::Socket::INET -e 'my $s = IO::Socket::INET->new(Listen => 1, \
                 ReuseAddr => 1, LocalPort => 2380); $0 = q(intruder); sleep' && sleep 0.5",
        outside: Some(("intruder", "pkill -x intruder")),
        ..ANY
    },
    Fault {
        name: "disk_full",
        // etcd can serve from the space that its WAL has reserved, so that is taken too.
        inject: "shrink_wal; cat /dev/zero >/srv/disk/ballast 2>/dev/null || true",
        outside: Some(("128 MB", "rm /srv/disk/ballast")),
        ..ANY
    },
    Fault { name: "read_only_disk", inject: "mount -o remount,ro $data", ..ANY },
    Fault { name: "unmounted_disk", inject: "umount $data", has_data: DATA, ..UNIT },
    Fault {
        name: "firewall",
        inject: "for port in dport sport; do ip rule add priority 7 ipproto tcp $port 2380 blackhole; done",
        outside: Some(("firewall", "while ip rule delete priority 7 2>/dev/null; do :; done")),
        ..ANY
    },
    // Data, also behind an obstacle.
    Fault { name: "wiped", inject: "rm -r $data/member", has_data: DATA, victims: ONE, ..ANY },
    Fault { name: "added_again_as_new", inject: "rm -r $data/member; add_again", has_data: DATA, victims: ONE, ..UNIT },
    Fault {
        name: "wiped_for_root",
        inject: "rm -r $data/member; chown root: $data",
        has_data: DATA,
        victims: ONE,
        layouts: AS_USER,
        ..ANY
    },
    Fault {
        name: "corrupt_and_misspelled",
        inject: "dd if=/dev/zero of=$data/member/snap/db bs=8k count=1 conv=notrunc status=none; flag max-wal=9",
        has_data: DATA,
        victims: ONE,
        ..ANY
    },
    Fault {
        name: "three_obstacles",
        inject: "chown -R root: $data; flag max-wal=9; put quota-backend-bytes 8GB",
        layouts: AS_USER,
        ..ANY
    },
];
