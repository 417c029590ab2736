//! Description of an operation as plain data. The front ends derive help, completion and the reference pages from it.

pub type ListWordsFn = fn() -> Vec<String>;

/// Description of an operation.
#[derive(Debug, Clone, Copy)]
pub struct OperationSpec {
    /// Name, for example `member add`. Nushell has `etcd member add`, Rhai has `etcd.member_add`.
    pub name: &'static str,
    /// One sentence in the imperative, with its full stop.
    pub summary: &'static str,
    /// Limits and risks that the user should know. May be empty.
    pub details: &'static str,
    /// Further search words.
    pub search: &'static [&'static str],
    /// Effect on its target.
    pub effect: OperationEffect,
    /// Capability that a script needs to call it.
    pub capability: Capability,
    /// Kind of target that it works on.
    pub target: OperationTarget,
    /// True if an argument names a backup, so that it takes the options for reading one. A target with a file implies
    /// that.
    pub reads_backup: bool,
    /// Arguments that can be a backup location, which means its newest state. `--at` and `--revision` apply to the
    /// first that is one.
    pub read_at: &'static [&'static str],
    /// True if it checks a backup, so that it must not read a copy from an earlier call.
    pub checks_backup: bool,
    /// True if it also runs while the certificate or the CA of the profile has expired.
    pub runs_after_expiry: bool,
    /// True for a check that reads the hosts of the members.
    pub examines_hosts: bool,
    /// True for a read that, in the dry run of a script, shows the predicted result of the earlier changes.
    pub shows_prediction: bool,
    /// When it reads the hosts that no change may use.
    pub read_only_hosts: HostReading,
    /// When it may use the etcd of this host, if no cluster is selected.
    pub discovery: DiscoveryUse,
    /// It runs until Ctrl-C, which is then a normal exit.
    pub runs_until_stopped: bool,
    /// How it runs on multiple clusters in one call; `None` if it cannot.
    pub multi_cluster: Option<MultiCluster>,
    /// Example calls.
    pub examples: &'static [OperationExample],
    /// For completion: parameters, each with the operation that lists its values, in the column `name` or the first.
    pub listed_by: &'static [(&'static str, &'static str)],
    /// For completion: parameters, each with the words that it may begin with.
    pub suggested: &'static [(&'static str, ListWordsFn)],
    /// For help: parameters, each with a name for its value that says more than its type or its own name.
    pub value_names: &'static [(&'static str, &'static str)],
    /// What its rows are, for the message that there are none.
    pub row_noun: &'static str,
    /// The column that the raw format writes, if the result has no value of a key.
    pub raw_column: Option<&'static str>,
    /// What it takes from a pipeline. A target with a file also takes the bytes of one.
    pub input: Option<PipedInput>,
    /// The parameters for which null means "omitted", besides those that all calls declare.
    pub omitted_by_null: &'static [&'static str],
    /// The columns that only a real run knows. They are null in a dry run, and a script fails if it reads one.
    pub real_run_columns: &'static [&'static str],
}

/// Whether an operation looks for the etcd of this host. That applies only to a call that needs a data source.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiscoveryUse {
    Always,
    /// With this switch, it needs only the settings.
    Unless(&'static str),
    /// It needs only the settings.
    Never,
}

/// When an operation reads the host of a discovered etcd, or those of k3s.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HostReading {
    Never,
    /// It has to be fast, so it does not search for the host of a default endpoint that works.
    OnFault,
    Always,
}

/// What an operation takes from a pipeline in place of arguments; see `piped_input.rs`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PipedInput {
    /// Keys or rows of `keys`, as its parameters `keys` and `rows`.
    Keys,
    /// Rows of `keys`, as its parameters `rows` and `file`.
    Rows,
    /// Text or bytes, as its parameter `value`.
    Value,
    /// Text or bytes for a program, if its switch `stdin` is on.
    Stream,
    /// Names or rows of members, as its parameter for members.
    Members,
    /// Rows of `backup list`, as its positional parameter.
    Backup,
}

impl PipedInput {
    /// Describes the accepted input.
    pub fn describe(self) -> &'static str {
        match self {
            PipedInput::Keys => "a list of keys, rows of `keys` or `get`, or lines of text with `--stdin`",
            PipedInput::Rows => "rows of `keys` or `get`, as a table or in JSON",
            PipedInput::Value => "the value, as text or bytes",
            PipedInput::Stream => "text or bytes for the program, with `--stdin`",
            PipedInput::Members => "names of members, or rows with member_id or name, such as those of `member list`",
            PipedInput::Backup => "rows of `backup list`, or a list of paths",
        }
    }
}

impl OperationSpec {
    pub fn list_suggested(&self, param: &str) -> Option<Vec<String>> {
        self.suggested.iter().find(|(name, _)| *name == param).map(|(_, list)| list())
    }

    /// Returns true if it needs the pods that a StatefulSet has now.
    pub fn uses_hosts(&self) -> bool {
        self.examines_hosts || self.capability.may_replace_data() || self.capability == Capability::Maintain
    }

    /// Returns the spec of a planned change. It does not compile if the spec says that the operation only reads.
    pub const fn for_change(self) -> Self {
        assert!(!matches!(self.effect, OperationEffect::Reads), "the spec of a change needs `changes` or `destroys`");
        self
    }

    /// Returns whether it can change a cluster. Operations that save backups or profiles change only files.
    pub fn changes_cluster(&self) -> bool {
        self.effect != OperationEffect::Reads && !matches!(self.capability, Capability::Snapshot | Capability::Files)
    }

    /// Returns the name as one identifier, for languages without spaces in names.
    pub fn to_identifier(&self) -> String {
        // Rhai reserves the word.
        if self.name == "import" { "import_keys".to_owned() } else { self.name.replace([' ', '-'], "_") }
    }
}

/// Effect of an operation on its target.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub enum OperationEffect {
    /// It only reads. Ctrl-C drops it at once.
    Reads,
    /// It makes changes. Ctrl-C stops it at the next safe point.
    Changes,
    /// It deletes something that cannot be restored.
    Destroys,
}

etcdsh_base::choice! {
    /// A group of operations that the caller of a script allows or denies. It does not follow from the effect: saving a
    /// snapshot only reads the cluster, but writes all its data to a file.
    pub enum Capability {
        /// Reading. It is allowed to every script.
        Read = "read",
        /// Writing a cluster's data to files.
        Snapshot = "snapshot",
        /// Maintenance: alarms, compaction, defragmentation, leadership.
        Maintain = "maintain",
        /// Changing keys and leases.
        Write = "write",
        /// Restoring or deleting Kubernetes objects that no API server can read.
        Repair = "repair",
        /// Changing the members of a cluster.
        Membership = "membership",
        /// Changing users, roles and authentication.
        Auth = "auth",
        /// Signing certificates with the key of the CA, and replacing their files.
        Certificates = "certificates",
        /// Restoring a data directory or a cluster from saved data.
        Restore = "restore",
        /// Starting, breaking and stopping local test clusters.
        Sandbox = "sandbox",
        /// Starting programs, on this host or on that of a member.
        Exec = "exec",
        /// Writing files on this host.
        Files = "files",
        /// Reading environment variables.
        Env = "env",
    }
}

/// Kind of target that an operation works on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OperationTarget {
    /// A running cluster.
    Cluster,
    /// A running cluster, a snapshot, or the data directory of a stopped member.
    ClusterOrFile,
    /// A running cluster if one of these switches is on; otherwise only its arguments.
    ClusterIf(&'static [&'static str]),
    /// A running cluster, unless one of these arguments is given.
    ClusterUnless(&'static [&'static str]),
    /// The settings of a cluster, without a connection, unless one of these arguments is given.
    Settings(&'static [&'static str]),
    /// Only its arguments.
    Nothing,
}

/// The way in which an operation runs on the clusters that `--profiles` or `--label` select.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MultiCluster {
    pub pace: ClusterPace,
    /// Arguments with a directory. Each cluster gets its own subdirectory, named after its profile.
    pub directories: &'static [&'static str],
    /// A switch with which it works on one cluster only.
    pub single_switch: Option<&'static str>,
}

/// The number of clusters on which an operation runs at the same time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClusterPace {
    /// All of them.
    Concurrent,
    /// A few of those that respond, because it reads all their data.
    Limited,
    /// A few if this switch is on, because it reads whole files then; otherwise all.
    LimitedIf(&'static str),
    /// One after the other, up to the first failure.
    Sequential,
}

/// An example call. It is data, so that each front end writes it in its own language.
#[derive(Debug, Clone, Copy)]
pub struct OperationExample {
    /// Purpose of the call.
    pub about: &'static str,
    /// Arguments by name, including positional ones.
    pub args: &'static [(&'static str, ExampleValue)],
}

/// An argument in an example.
#[derive(Debug, Clone, Copy)]
pub enum ExampleValue {
    /// A string, a path, a duration or a word.
    Text(&'static str),
    /// An integer.
    Int(i64),
    /// A switch that is on.
    On,
    /// A list of strings.
    List(&'static [&'static str]),
    /// A closure that runs a script.
    Closure,
    /// A closure that restarts a member.
    RestartClosure,
    /// A closure that patches a member's host.
    PatchClosure,
    /// A closure that hands a task on a member's host to a script.
    HostClosure,
}

impl Capability {
    /// Returns true if an operation with it may have to reach the members' disks.
    pub fn may_replace_data(self) -> bool {
        matches!(self, Capability::Membership | Capability::Restore)
    }
}
