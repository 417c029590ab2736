//! The codes for health and performance.

use super::Override::Offered;
use super::commands::RESTARTS;
use super::declare_codes;

declare_codes! {
    "Health and performance";

    ALARM_RAISED = "alarm_raised" {
        meaning: "A NOSPACE or CORRUPT alarm blocks writes, or would do so in a cluster that is restored from the \
            snapshot.",
        remedy: "Run `space recover` for NOSPACE, and `cluster recover` for CORRUPT. A restore drops alarms with \
            `--scrub-alarms`.",
    }
    APPLIES_SLOW = "applies_slow" {
        meaning: "The member applies requests slowly, or has a backlog of Raft entries.",
        remedy: "Remove the cause that the other findings name. `top requests` lists the slow requests.",
    }
    CLIENT_PORT_OPEN = "client_port_open" {
        meaning: "The member requires neither a login nor a client certificate, so anyone who can reach it can change \
            all data.",
        remedy: "Enable authentication, or give all clients certificates and run \
            `setting set client-cert-auth=true trusted-ca-file=CA_FILE --allow setting_not_tuning`.",
    }
    CLIENT_URL_SHARED = "client_url_shared" {
        meaning: "The member advertises the client URL of another member, and none of its own.",
        remedy: "Set advertise-client-urls for that member, with `setting set --members`.",
    }
    CLIENTS_NEAR_LIMIT = "clients_near_limit" {
        meaning: "The member is close to its limit of file descriptors, at which new connections hang.",
        remedy: "Raise the limit (LimitNOFILE in a systemd unit), and run `rolling-restart`.",
    }
    CLOCK_OFF = "clock_off" {
        meaning: "The clock of a member differs from that of this host.",
        remedy: "Synchronize the clocks with an NTP client; certificates depend on the correct time.",
    }
    CORRUPT = "corrupt" {
        meaning: "The server rejects the request because of a CORRUPT alarm.",
        remedy: "Run `cluster recover`, which finds the member that differs from the majority; the alarm may name \
            another one.",
    }
    CORRUPTION_CHECKS_OFF = "corruption_checks_off" {
        meaning: "The members do not check each other for corrupt data.",
        remedy: "Run `hash` regularly, or add the feature gates to those that are set, as with \
            `setting set feature-gates=CompactHashCheck=true,InitialCorruptCheck=true --allow setting_not_tuning`.",
    }
    CPU_FULL = "cpu_full" {
        meaning: "The member uses nearly all of its CPUs.",
        remedy: "Find the busiest clients with `top`, or give the member more CPUs.",
    }
    CPU_STARVED = "cpu_starved" {
        meaning: "The member is slow because it waits for CPU time: its cgroup limits it, or its host is overloaded.",
        remedy: "Raise or remove the CPU limit, or move other work off the host.",
    }
    DB_FRAGMENTED = "db_fragmented" {
        meaning: "A large part of the database file is free space.",
        remedy: "Reclaim the space with `defrag`.",
    }
    DB_FULL_SOON = "db_full_soon" {
        meaning: "At its current rate of growth, the database will soon reach its quota.",
        remedy: "Find the largest keys with `usage`, and free space with `space recover`.",
    }
    DB_NEAR_QUOTA = "db_near_quota" {
        meaning: "The database is close to its quota, at which all writes stop.",
        remedy: "Run `space recover`, delete keys (`usage` shows the largest), or raise the quota, as with \
            `setting set quota-backend-bytes=8GiB`.",
    }
    DISK_ALMOST_FULL = "disk_almost_full" {
        meaning: "The member's disk has little free space.",
        remedy: "Delete other files from the disk, or enlarge it. Do not defragment until then.",
    }
    DISK_SLOW = "disk_slow" {
        meaning: "The member's writes to its WAL or its database are slow.",
        remedy: "Move etcd to a faster, dedicated disk. If the member leads, run `leader move` first.",
    }
    DISK_STALLED = "disk_stalled" {
        meaning: "A sync of the member's WAL took more than a second, which can trigger an election.",
        remedy: "Find what else used the disk at that time, or move etcd to a dedicated disk.",
    }
    EVEN_VOTERS = "even_voters" {
        meaning: "The number of voters is even or very large, which slows down writes for little or no gain.",
        remedy: "Use three or five voters: change their number with `member add` or `member remove`.",
    }
    FORCE_NEW_CLUSTER = "force_new_cluster" {
        meaning: "The member runs with --force-new-cluster, so its next start would form a cluster of one member.",
        remedy: "Run `setting unset force-new-cluster`. If you remove the flag yourself, override this for the restart \
            that ends the finding.",
        allow: Offered(&[RESTARTS]),
    }
    FOREIGN_CLUSTER = "foreign_cluster" {
        meaning: "A configured endpoint belongs to another cluster, so writes to it do not reach this one.",
        remedy: "Stop etcd there, or remove the endpoint from all clients. `change list` shows whether a replacement \
            was interrupted.",
    }
    FSYNC_OFF = "fsync_off" {
        meaning: "The member does not sync its WAL, so a power failure can destroy its data.",
        remedy: "Run `setting unset unsafe-no-fsync`.",
    }
    HEARTBEATS_LATE = "heartbeats_late" {
        meaning: "The leader sends heartbeats late, which can trigger an election.",
        remedy: "Check the other findings for a slow disk or high CPU usage, and give the member more resources.",
    }
    HISTORY_NOT_COMPACTED = "history_not_compacted" {
        meaning: "The cluster keeps a very large number of old revisions.",
        remedy: "Run `compact --keep 10000`, and then \
            `setting set auto-compaction-retention=1h auto-compaction-mode=periodic`.",
    }
    KEYS_HOT = "keys_hot" {
        meaning: "Clients rewrite a few keys at a high rate, and each write adds a revision to the database.",
        remedy: "Find the keys with `top keys`, and make their client write less often.",
    }
    LEADER_UNSTABLE = "leader_unstable" {
        meaning: "The leader has changed several times within a short period.",
        remedy: "Check the other findings for slow disks, slow networks and high CPU usage; `change list` shows \
            planned restarts.",
    }
    LEARNER_PENDING = "learner_pending" {
        meaning: "The member is a learner that has not been promoted.",
        remedy: "Once it has caught up, run `member promote`, unless it is meant to remain a learner.",
    }
    MANY_WATCHERS_OR_LEASES = "many_watchers_or_leases" {
        meaning: "There are very many watchers or leases, or watchers that lag behind.",
        remedy: "Find their clients with `top clients`, and check that they close their watches and revoke their leases.",
    }
    MEMBER_ALARMED = "member_alarmed" {
        meaning: "The member has an active alarm, so the change does not continue.",
        remedy: "Run `space recover` for NOSPACE, and `cluster recover --dry-run` for CORRUPT.",
    }
    MEMBER_LAGGING = "member_lagging" {
        meaning: "The member is behind the leader, and is not catching up.",
        remedy: "Check its disk, its network and its CPU usage; `status` shows the lag.",
    }
    MEMBER_LISTS_DIFFER = "member_lists_differ" {
        meaning: "The members disagree about who belongs to the cluster.",
        remedy: "Compare `member list` on each endpoint, and remove members that no longer exist with `member \
            remove`.",
    }
    MEMBER_UNHEALTHY = "member_unhealthy" {
        meaning: "The member does not respond, or responds but cannot serve requests.",
        remedy: "Resolve any finding that the message names as the cause. Otherwise run `cluster recover --dry-run`.",
    }
    MEMBER_UNSTARTED = "member_unstarted" {
        meaning: "The member was added, but has never started.",
        remedy: "Resume the change if `change list` shows an unfinished one. Otherwise start the member, or run \
            `member remove`.",
    }
    MEMBER_WAITING = "member_waiting" {
        meaning: "The member has its data, and is waiting for the others to form a quorum.",
        remedy: "Leave it running, and run `cluster recover --dry-run` to see how to bring back the others.",
    }
    MEMORY_SHORT = "memory_short" {
        meaning: "The member's host has little memory available, or has swapped out a part of etcd.",
        remedy: "Add memory or move other workloads elsewhere, and disable swap for etcd.",
    }
    METRICS_UNREADABLE = "metrics_unreadable" {
        meaning: "The member's metrics cannot be read, so the checks that need them were skipped.",
        remedy: "Compare the metrics URL in the profile with the member's --listen-metrics-urls.",
    }
    NO_TOLERANCE = "no_tolerance" {
        meaning: "The failure or the restart of one more voter would stop all writes.",
        remedy: "Repair the unhealthy voters with `cluster recover`, or add voters until there are three.",
    }
    NOSPACE = "nospace" {
        meaning: "The server rejects writes, because a database has exceeded its quota.",
        remedy: "Run `space recover`, which compacts, defragments and disarms the alarm.",
    }
    NOT_CHECKED = "not_checked" {
        meaning: "Some checks were skipped, such as the comparison of the data, or those of a host that cannot be read.",
        remedy: "Run `hash` to compare the data. Check the access of the user under `hosts` in the profile. A slow host \
            needs a longer `--timeout`.",
    }
    NOT_OK = "not_ok" {
        meaning: "A row of a check has failed, and has no code of its own for the monitoring output.",
        remedy: "Run the command with its default output to see the row.",
    }
    OLD_DATA = "old_data" {
        meaning: "Data that earlier replacements and restores have archived take up space on the member's host.",
        remedy: "If you no longer need them, delete the directories that the message names.",
    }
    ORPHAN_ALARM = "orphan_alarm" {
        meaning: "An alarm blocks all writes, but belongs to no current member.",
        remedy: "For CORRUPT, run `cluster recover`. For NOSPACE, free space if necessary, and run `alarm disarm`.",
    }
    PEER_SLOW = "peer_slow" {
        meaning: "Round trips between two members are slow.",
        remedy: "Measure the latency with ping. If it is that high, make the election timeout 10 times the round trip; \
            for 200 ms, run `setting set election-timeout=2000 heartbeat-interval=200`.",
    }
    PROPOSALS_FAILING = "proposals_failing" {
        meaning: "Writes on the member fail, or stay pending.",
        remedy: "Check with `quorum` whether enough voters are healthy.",
    }
    READS_LARGE = "reads_large" {
        meaning: "Clients keep reading large ranges, which costs the member CPU time and memory.",
        remedy: "Find them with `top`, and make them read in pages, or watch the keys instead.",
    }
    REQUESTS_FAILING = "requests_failing" {
        meaning: "A notable share of the clients' requests fails on the member.",
        remedy: "See the member's log, and check the cluster with `quorum` and `alarm list`.",
    }
    REVISION_LOST = "revision_lost" {
        meaning: "The cluster does not continue a state that it had before, so it may have lost data.",
        remedy: "Delete no backup. Compare the members with `hash`, and the cluster with a backup with `snapshot \
            diff`. If it went back on purpose, run `backup accept`.",
    }
    SETTING_IGNORED = "setting_ignored" {
        meaning: "A setting has no effect, for example because its name is misspelled.",
        remedy: "Correct or remove the setting that the message names, and run `rolling-restart`.",
    }
    SETTINGS_DIFFER = "settings_differ" {
        meaning: "The members have different values for a setting that should be the same.",
        remedy: "Compare the values with `setting list`, and give all members the same with `setting set NAME=VALUE`.",
    }
    SETTINGS_UNFIT = "settings_unfit" {
        meaning: "The quota or the request size exceeds etcd's recommendation, or a limit or a timeout is so low that \
            writes can fail.",
        remedy: "Run the printed `setting set` or `setting unset`. Store large data outside etcd.",
    }
    TRAFFIC_UNENCRYPTED = "traffic_unencrypted" {
        meaning: "The member uses a URL without TLS, so others on the network can read the data.",
        remedy: "Enable TLS listeners on all members first, and then change their URLs.",
    }
    URL_ONLY_LOCAL = "url_only_local" {
        meaning: "The member advertises a URL that other hosts cannot reach.",
        remedy: "Correct a peer URL with `member update`. For a client URL, correct --advertise-client-urls, and \
            restart the member.",
    }
    VALUES_LARGE = "values_large" {
        meaning: "Clients write large values, or the member has rejected writes that were probably too large.",
        remedy: "Find the largest keys with `usage`, and store large data outside etcd.",
    }
    VOTERS_ON_ONE_HOST = "voters_on_one_host" {
        meaning: "So many voters share one host that its failure would end the quorum.",
        remedy: "Move voters to other hosts with `member replace` and `--peer-urls`.",
    }
}
