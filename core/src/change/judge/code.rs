//! Codes of the findings. `docs/doctor.md` explains each.

crate::choice! {
    /// Code of a finding, in the order in which equally grave ones are listed.
    pub enum FindingCode {
        /// Too few voters serve for writes.
        NoQuorum = "no_quorum",
        /// The cluster has lost data.
        RevisionLost = "revision_lost",
        /// Another cluster answers at an endpoint.
        ForeignCluster = "foreign_cluster",
        /// Members have different data.
        DataDiffers = "data_differs",
        /// An alarm stops writes.
        AlarmRaised = "alarm_raised",
        /// An alarm of a removed member stops writes.
        OrphanAlarm = "orphan_alarm",
        /// A member does not serve.
        MemberUnhealthy = "member_unhealthy",
        /// An endpoint does not answer.
        EndpointUnreachable = "endpoint_unreachable",
        /// A peer port has another scheme than its URL.
        PeerSchemeDiffers = "peer_scheme_differs",
        /// Nobody answers at a peer URL.
        PeerUrlUnreachable = "peer_url_unreachable",
        /// A member has the data, and waits for a quorum.
        MemberWaiting = "member_waiting",
        /// This machine does not reach members of a cluster that works.
        MemberNotReached = "member_not_reached",
        /// The next restart makes a cluster of one member.
        ForceNewCluster = "force_new_cluster",
        /// The manifest of a static pod is parked.
        ManifestParked = "manifest_parked",
        /// The next power cut loses data.
        FsyncOff = "fsync_off",
        /// Members have different member lists.
        MemberListsDiffer = "member_lists_differ",
        /// Members have no link.
        PeerLinkDown = "peer_link_down",
        /// The certificate of a client port ends.
        ServerCertExpiring = "server_cert_expiring",
        /// The certificate of a peer port ends.
        PeerCertExpiring = "peer_cert_expiring",
        /// The certificate of the caller ends.
        ClientCertExpiring = "client_cert_expiring",
        /// A certificate is for another name.
        CertNameMismatch = "cert_name_mismatch",
        /// An authority ends.
        AuthorityExpiring = "authority_expiring",
        /// The database is close to its quota.
        DbNearQuota = "db_near_quota",
        /// The database will soon reach its quota.
        DbFullSoon = "db_full_soon",
        /// The disk of a member is almost full.
        DiskAlmostFull = "disk_almost_full",
        /// Archived data dirs fill a disk.
        OldData = "old_data",
        /// The disk of a member is slow.
        DiskSlow = "disk_slow",
        /// A voter was added and has never started.
        MemberUnstarted = "member_unstarted",
        /// One more failure stops all writes.
        NoTolerance = "no_tolerance",
        /// A member is behind.
        MemberLagging = "member_lagging",
        /// A learner waits for its promotion.
        LearnerPending = "learner_pending",
        /// The leader changes often.
        LeaderUnstable = "leader_unstable",
        /// The leader sends its heartbeats late.
        HeartbeatsLate = "heartbeats_late",
        /// Proposals fail.
        ProposalsFailing = "proposals_failing",
        /// Requests fail.
        RequestsFailing = "requests_failing",
        /// A member applies entries slowly.
        AppliesSlow = "applies_slow",
        /// A member has almost no room for further clients.
        ClientsNearLimit = "clients_near_limit",
        /// A member uses almost all of its processors.
        CpuFull = "cpu_full",
        /// A machine has too little memory.
        MemoryShort = "memory_short",
        /// The network between members is slow.
        PeerSlow = "peer_slow",
        /// A clock is wrong.
        ClockOff = "clock_off",
        /// There is no recent backup.
        BackupOld = "backup_old",
        /// The folder of the backups cannot be read.
        BackupFolderMissing = "backup_folder_missing",
        /// A configured address of metrics cannot be read.
        MetricsUnreadable = "metrics_unreadable",
        /// A configured host cannot be read.
        HostUnreadable = "host_unreadable",
        /// A release has a known fault.
        VersionFaulty = "version_faulty",
        /// A release gets no more repairs.
        VersionUnsupported = "version_unsupported",
        /// Members have different versions.
        VersionsDiffer = "versions_differ",
        /// A downgrade is not finished.
        DowngradeInProgress = "downgrade_in_progress",
        /// The data still has the format of the previous version.
        UpgradeUnfinished = "upgrade_unfinished",
        /// Something prevents the next upgrade.
        UpgradeBlocked = "upgrade_blocked",
        /// The history is not compacted.
        HistoryNotCompacted = "history_not_compacted",
        /// Much of a database file is free.
        DbFragmented = "db_fragmented",
        /// A unit was edited, and systemd has not read it since.
        UnitChanged = "unit_changed",
        /// Members have different settings.
        SettingsDiffer = "settings_differ",
        /// A setting does not fit.
        SettingsUnfit = "settings_unfit",
        /// Everybody can use the client port.
        ClientPortOpen = "client_port_open",
        /// Traffic is readable on the network.
        TrafficUnencrypted = "traffic_unencrypted",
        /// A quorum runs on one machine.
        VotersOnOneHost = "voters_on_one_host",
        /// An advertised URL works on one machine only.
        UrlOnlyLocal = "url_only_local",
        /// One voter more or less would bear the same number of failures.
        EvenVoters = "even_voters",
        /// Values are large.
        ValuesLarge = "values_large",
        /// There are many watchers.
        ManyWatchersOrLeases = "many_watchers_or_leases",
        /// Checks of the data by etcd itself are off.
        CorruptionChecksOff = "corruption_checks_off",
        /// Something could not be checked.
        NotChecked = "not_checked",
    }
}
