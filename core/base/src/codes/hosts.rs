//! The codes for hosts and pods.

use super::Override::Offered;
use super::commands::{MAINTENANCE_STOPS, REMOVALS, REPLACEMENTS, RESTARTS, RESTORES, ROLLING_RESTARTS, STARTS};
use super::declare_codes;

declare_codes! {
    "Hosts and pods";

    ACCESS_FAILED = "access_failed" {
        meaning: "The access pod cannot reach the volume of a member.",
        remedy: "Remove the cause in the message, such as a quota. Under `hosts` in the profile, `access_image` names \
            the pod's image, and `access_patch` sets its labels and resources.",
    }
    CHANGE_LEFTOVER = "change_leftover" {
        meaning: "A change has left its work half done, such as a stopped member, a learner, a held pod or an access \
            pod.",
        remedy: "Unless that change is still running, run `change resume`, `member start` or `cluster recover`. To give \
            it up, run `change abandon`.",
    }
    CLAIM_TOO_SMALL = "claim_too_small" {
        meaning: "A member's volume claim is too small for its database or its quota, with the WAL and the copy that a \
            defragmentation writes.",
        remedy: "Enlarge the claim, or set --quota-backend-bytes in the StatefulSet to the value in the finding.",
    }
    CLAIM_UNUSED = "claim_unused" {
        meaning: "A volume claim has neither a pod nor a member, and a further replica would start on its old data.",
        remedy: "If you no longer need those data, delete the claim, which destroys them.",
    }
    DATA_IN_USE = "data_in_use" {
        meaning: "The data directory or the process on the host belongs to a current member or another cluster, or \
            cannot be identified.",
        remedy: "Check the host and the directories in the profile. If the member should go, remove it first with \
            `member remove`. Override this only if nobody needs those data.",
        allow: Offered(&[ROLLING_RESTARTS, REPLACEMENTS, &["member stop", "member archive", "member add", "member remove"]]),
    }
    DATA_MISSING = "data_missing" {
        meaning: "The member has started before, but its data are now missing or unreadable.",
        remedy: "Check `data_dir` in the profile. If the member is still running, use `snapshot save` at once. Then \
            run `cluster recover`.",
        allow: Offered(&[ROLLING_RESTARTS, &["member add"]]),
    }
    DATABASE_DELETED = "database_deleted" {
        meaning: "The member is running on a database that was deleted from its disk, so its data are lost when it \
            stops.",
        remedy: "Save its data at once, as the finding describes: a request for a snapshot can crash etcd before 3.5.23 \
            and 3.6.5. When all other members are running, stop this one, and run `cluster recover`.",
    }
    DISK_CHANGED = "disk_changed" {
        meaning: "Files on a host were changed while they were read, or after the plan was made.",
        remedy: "Make sure that nothing else works on them, and run the command again.",
    }
    DISK_NOT_MOUNTED = "disk_not_mounted" {
        meaning: "A file system that /etc/fstab or a mount unit has for a member's data directory or WAL directory is \
            not mounted.",
        remedy: "Mount it. Override this only if the disk is lost: the member then gets its data on the file system \
            below, so also remove or correct the entry.",
        allow: Offered(&[RESTARTS, REPLACEMENTS, STARTS, RESTORES, &["member add"]]),
    }
    DISK_NOT_READ = "disk_not_read" {
        meaning: "The volume of a pod was not read, because that would take a second pod.",
        remedy: "If the member is unhealthy, run `cluster recover`, which creates that pod when it is safe.",
    }
    HOST_COPY = "host_copy" {
        meaning: "The kubelet would start the member from a duplicate of its manifest.",
        remedy: "Move the duplicate out of the manifest directory; the kubelet reads files with any extension.",
    }
    HOST_DATA_DIR = "host_data_dir" {
        meaning: "A data or WAL directory differs from the profile, has unexpected contents, cannot be renamed, or is \
            not writable for etcd's user.",
        remedy: "Make `data_dir` and `wal_dir` in the profile match etcd's settings. Each must be on the host, and \
            belong to one member.",
    }
    HOST_FAILED = "host_failed" {
        meaning: "A command on a member's host has failed, or did not finish in time.",
        remedy: "Correct the cause in its output. If it lacks permissions, connect as root, or set `sudo = true` under \
            `hosts`.",
    }
    HOST_MEMBER_ENDED = "host_member_ended" {
        meaning: "The member exited immediately after its host driver had started it.",
        remedy: "Correct the cause in the member's log; `cluster recover --dry-run` diagnoses it.",
    }
    HOST_NOT_FOUND = "host_not_found" {
        meaning: "A unit, manifest, program or StatefulSet that the host driver needs is missing or masked.",
        remedy: "Correct `hosts` in the profile, or install or unmask what the message names.",
    }
    HOST_SHARED = "host_shared" {
        meaning: "A reboot of the member's host would also stop another member.",
        remedy: "Move one of them to another host, or restart them without `--reboot`.",
    }
    HOST_START_CONFIGURATION = "host_start_configuration" {
        meaning: "The member would ignore the start settings that etcdsh provides, or would form a cluster of its \
            own.",
        remedy: "Correct the setting that the message names in the member's unit, manifest or start command.",
    }
    HOST_STATE = "host_state" {
        meaning: "The member is running, but the step needs it to be stopped.",
        remedy: "Stop the member, and make sure that nothing starts it again.",
    }
    HOST_SUPERVISOR_DOWN = "host_supervisor_down" {
        meaning: "No kubelet is running that could start the member.",
        remedy: "Start the kubelet on that host, and run the command again.",
    }
    HOST_TRIGGERED = "host_triggered" {
        meaning: "Another active systemd unit would start the member again after it is stopped.",
        remedy: "Stop that unit before the change, and start it afterwards.",
    }
    HOST_UNREACHABLE = "host_unreachable" {
        meaning: "The member's host cannot be reached with ssh.",
        remedy: "Make sure that ssh logs in without a prompt, or correct `host` in the profile.",
    }
    HOST_UNREADABLE = "host_unreadable" {
        meaning: "The member's host could not be inspected.",
        remedy: "Check that you can log in to it, and that its entry under `hosts` in the profile is correct.",
    }
    HOST_UNSUPPORTED = "host_unsupported" {
        meaning: "The StatefulSet or container is set up, owned or being changed in a way that makes a stop unsafe.",
        remedy: "Change the setting that the message names, or wait for the rollout. If an operator owns it, use that \
            operator's procedures.",
    }
    KUBECTL_FAILED = "kubectl_failed" {
        meaning: "A call of kubectl has failed, or the Kubernetes user lacks a permission.",
        remedy: "Make sure that kubectl works without a prompt, and that you have the role edit in the namespace. \
            If it has timed out, pass a longer `--timeout`.",
    }
    MANAGED_BY_PLATFORM = "managed_by_platform" {
        meaning: "A platform manages the hosts of these members, and would undo the change.",
        remedy: "Follow the platform's own steps, which the message lists, and then repeat `profile init` with \
            `--force`.",
    }
    MANIFEST_PARKED = "manifest_parked" {
        meaning: "The manifest of a static pod was moved away, so the kubelet does not run the member.",
        remedy: "Resume the change if `change list` shows an interrupted one. Otherwise start the member with `member \
            start`.",
    }
    MEMBER_ENDED = "member_ended" {
        meaning: "The member exited during its startup.",
        remedy: "Correct the cause in the member's log, and run `change resume`.",
    }
    NO_HOST = "no_host" {
        meaning: "The command has to act on a member's host, but the profile has no usable host driver for it.",
        remedy: "Write `hosts` with `profile init`, and select that profile by name. Otherwise follow the manual steps \
            in the message.",
    }
    NO_START_AT_BOOT = "no_start_at_boot" {
        meaning: "The member is not known to start after a reboot, usually because its unit is not enabled.",
        remedy: "Enable the unit with `systemctl enable` on the member's host.",
        allow: Offered(&[&["rolling-restart"]]),
    }
    OWN_HOST = "own_host" {
        meaning: "The member is on the host that etcdsh runs on, so a reboot would end the run.",
        remedy: "Run etcdsh on another host, or select the other members with `--members`.",
    }
    PLATFORM_UNTESTED = "platform_untested" {
        meaning: "The members are managed by k3s or RKE2, where a replacement or a restore by etcdsh is untested.",
        remedy: "Follow the platform's own steps, which the message lists. Override this only if they have failed.",
        allow: Offered(&[RESTORES, REPLACEMENTS, STARTS, &["member archive"]]),
    }
    POD_NOT_MEMBER = "pod_not_member" {
        meaning: "A replica of the StatefulSet is no member, so the cluster tolerates fewer failures than its pods \
            suggest.",
        remedy: "Let it join with `cluster recover` and `--rejoin`, or scale the StatefulSet down.",
    }
    POD_NOT_READY = "pod_not_ready" {
        meaning: "A member serves, but its pod is not Ready, so the Service sends it no clients.",
        remedy: "Wait for the delay of its readiness probe. After that, `kubectl describe pod` shows why the probe \
            fails.",
        allow: Offered(&[MAINTENANCE_STOPS]),
    }
    POD_REPLACED = "pod_replaced" {
        meaning: "A pod was deleted or released while etcdsh held it, so etcd may have started there.",
        remedy: "Make sure that nothing else acts on the pods, such as a drain of their node, and run `cluster recover \
            --dry-run`.",
    }
    PROCESS_RUNS = "process_runs" {
        meaning: "The member is still running, and uses its data directory.",
        remedy: "Run `member stop` first; on k3s and RKE2, follow the steps in the message.",
        allow: Offered(&[REPLACEMENTS, &["member archive", "member remove"]]),
    }
    PROCESS_UNKNOWN = "process_unknown" {
        meaning: "The host does not show whether the member's process is running.",
        remedy: "Make the host reachable. Override this only if the process is certain to be stopped, as on a host \
            that is gone for good.",
        allow: Offered(&[&["member replace", "member remove", "member stop"]]),
    }
    REPAIR_BLOCKED = "repair_blocked" {
        meaning: "Something on a host or in Kubernetes can keep etcdsh from starting, replacing or restoring a member.",
        remedy: "Remove the obstacle before an outage, and run `doctor` again.",
    }
    RESTART_LOOP = "restart_loop" {
        meaning: "The member's supervisor starts etcd again and again.",
        remedy: "Correct what ends the process, such as a probe or a memory limit. Neither a restore nor a replacement \
            ends the loop.",
    }
    RUNTIME_UNTESTED = "runtime_untested" {
        meaning: "The pod runs under CRI-O, which may never confirm that etcdsh has stopped it.",
        remedy: "Try the override: without a confirmation, etcd is started again on its unchanged data.",
        allow: Offered(&[RESTORES, REPLACEMENTS, STARTS, &["member stop", "member archive"]]),
    }
    SECOND_CLUSTER = "second_cluster" {
        meaning: "Pods of the StatefulSet serve under another leader, so clients of one Service see different data.",
        remedy: "Stop the clients, and choose the data to keep with `cluster recover` and `--source`.",
    }
    SELINUX_RELABEL = "selinux_relabel" {
        meaning: "The pod has no fixed SELinux level, so an access pod could lock etcd out of its volume.",
        remedy: "Set securityContext.seLinuxOptions.level in the StatefulSet, and delete that pod. Override this only \
            if volumes are not relabelled.",
        allow: Offered(&[RESTORES, REPLACEMENTS, STARTS, &["member stop", "member archive"]]),
    }
    SETTING_INVALID = "setting_invalid" {
        meaning: "The member would not start again: etcd would reject a setting, or its binary, its config file or an \
            environment file of its unit is missing or cannot be used.",
        remedy: "Correct what the message names before the member is stopped.",
        allow: Offered(&[RESTARTS, RESTORES, &["cluster recover"]]),
    }
    SETTING_NOT_TUNING = "setting_not_tuning" {
        meaning: "The setting is not one for tuning, or its value is very low. Clients may fail although the member \
            serves.",
        remedy: "Check the unit of the value and the diff of the dry run, and pass the override.",
        allow: Offered(&[&["setting set", "setting unset"]]),
    }
    SETTING_REFUSED = "setting_refused" {
        meaning: "The setting cannot be changed by an edit and a restart, or the quota would be below the size of the \
            database.",
        remedy: "Follow the procedure that the message names.",
    }
    SHUTDOWN_SCHEDULED = "shutdown_scheduled" {
        meaning: "The host of a member has a shutdown scheduled, or is not back from it.",
        remedy: "Wait until the host is back, or cancel the shutdown there with `shutdown -c`.",
        allow: Offered(&[RESTARTS, REMOVALS, &["member stop"]]),
    }
    SUPERVISOR_DOWN = "supervisor_down" {
        meaning: "The kubelet is not running, so nothing would start etcd again.",
        remedy: "Start the kubelet on the member's host.",
    }
    SUPERVISOR_UNHEALTHY = "supervisor_unhealthy" {
        meaning: "The member serves, but the health check of its container fails, or its unit is still activating.",
        remedy: "Correct the health check or the unit. Otherwise services that depend on etcd do not start, and systemd stops it.",
    }
    UNIT_CHANGED = "unit_changed" {
        meaning: "The systemd unit was edited but not reloaded, so a start would use the old settings.",
        remedy: "Run `systemctl daemon-reload` on the member's host.",
        allow: Offered(&[RESTARTS, REPLACEMENTS, STARTS, &["member add"]]),
    }
}
