//! The codes for arguments, profiles and files.

use super::Override::Offered;
use super::commands::{DEFRAGMENTATIONS, REPLACEMENTS, STARTS};
use super::declare_codes;

declare_codes! {
    "Arguments, profiles and files";

    BAD_VERDICT = "bad_verdict" {
        meaning: "A check has found a problem of the severity at which the caller asked it to fail.",
        remedy: "Resolve the problem that the message names; `doctor` shows all findings with their remedies.",
    }
    CLOSURE_FAILED = "closure_failed" {
        meaning: "A closure that was passed to the command has failed, or has too many parameters.",
        remedy: "Correct what the closure's own error names. If it has stopped a change, continue with `change \
            resume`.",
    }
    DISCOVERY_AMBIGUOUS = "discovery_ambiguous" {
        meaning: "More than one etcd was found on the host.",
        remedy: "Write a profile for one of them: run `profile init` with `--member`.",
    }
    DISCOVERY_DENIED = "discovery_denied" {
        meaning: "This user may not read a file that is needed to connect to the etcd on the host.",
        remedy: "Run the command with sudo. Over ssh, log in as root or as a user who can use sudo without a \
            password.",
    }
    DISCOVERY_FAILED = "discovery_failed" {
        meaning: "Discovery is disabled, found no etcd on the host, or found no way to connect to it.",
        remedy: "Use another node of the cluster, or pass `--endpoints`, `--cacert`, `--cert` and `--key`.",
    }
    DISK_FULL = "disk_full" {
        meaning: "A disk of this host or of a member has no room for the data that the command writes.",
        remedy: "Free space on the disk that the message names, or enlarge it. `doctor` lists archived data on the \
            members' hosts.",
        allow: Offered(&[DEFRAGMENTATIONS, REPLACEMENTS, STARTS, &["member add"]]),
    }
    FILE_CHANGED = "file_changed" {
        meaning: "A file was modified while it was read, or since an interrupted restore used it.",
        remedy: "Try again when nothing writes to the file. To resume a restore, put the original snapshot back.",
    }
    FILE_EXISTS = "file_exists" {
        meaning: "The file to write already exists, or the directory is not empty.",
        remedy: "Choose another path, or move the existing data away first.",
    }
    FILE_FAILED = "file_failed" {
        meaning: "The operating system has failed an operation on a local file or directory.",
        remedy: "Check that the directory exists, that you may read and write it, and that its disk works.",
    }
    FILE_IN_USE = "file_in_use" {
        meaning: "A running etcd or another repair is using the file.",
        remedy: "Wait for the repair, or stop etcd. To read the data of a running member, use `snapshot save`.",
    }
    FILE_UNREADABLE = "file_unreadable" {
        meaning: "An input file cannot be read, or does not contain the expected rows.",
        remedy: "Check its path and its format. For a data directory, run the command as root or as the user that runs \
            etcd.",
    }
    INTERNAL = "internal" {
        meaning: "A bug in etcdsh has ended the command.",
        remedy: "Report the message and the command. After a change, check the cluster with `health` and `change \
            list`.",
    }
    INTERRUPTED = "interrupted" {
        meaning: "Ctrl-C or a signal has stopped the command.",
        remedy: "Run the command again. For a change, `change show` shows what was done, and `change resume` continues \
            it.",
    }
    INVALID_ARGUMENT = "invalid_argument" {
        meaning: "An argument is missing, unknown or invalid, or does not fit the other arguments.",
        remedy: "Correct the argument that the message names; the help of the command has examples.",
    }
    INVALID_CONFIG = "invalid_config" {
        meaning: "The configuration cannot be read, has an invalid setting, or lacks the requested profile.",
        remedy: "Correct the file, setting or environment variable that the message names.",
    }
    INVALID_INPUT = "invalid_input" {
        meaning: "The command cannot use what it has received from the pipeline.",
        remedy: "Check the output of the command before it, or pass the value as an argument and discard the input.",
    }
    NOT_A_FILE = "not_a_file" {
        meaning: "The path is not a regular file.",
        remedy: "Pass a snapshot or the data directory of a stopped member. Save piped data to a file first.",
    }
    NOT_A_FOLDER = "not_a_folder" {
        meaning: "The path is not a directory, or does not exist.",
        remedy: "Pass the backup location, data directory or WAL directory itself, and not a file in it.",
    }
    NOT_ON_A_FILE = "not_on_a_file" {
        meaning: "The command needs a running cluster, but a file was selected.",
        remedy: "Pass `--profile` or `--endpoints`. To create a cluster from a snapshot, use `snapshot restore \
            plan`.",
    }
    NUSHELL_VERSION = "nushell_version" {
        meaning: "The plugin cannot work with this version of Nushell.",
        remedy: "Upgrade the program that the message names. Meanwhile, run `etcdsh` itself, and parse its JSON \
            output.",
    }
    OUTPUT_CLOSED = "output_closed" {
        meaning: "The process that received the snapshot has closed the pipe, so its copy is incomplete.",
        remedy: "Discard that copy, check the process and its disk, and save the snapshot again.",
    }
    PROFILE_EXISTS = "profile_exists" {
        meaning: "A profile with this name already exists.",
        remedy: "Choose another name, or pass `--force` to replace its endpoints, TLS files and hosts.",
    }
    PROFILE_OUTDATED = "profile_outdated" {
        meaning: "The profile has other `peer_urls` for a member than the member list, so a recovery could use the \
            wrong ones.",
        remedy: "Run `member update` with the right peer URLs, which corrects both.",
    }
    PROFILE_REQUIRED = "profile_required" {
        meaning: "A command that can change a cluster does not use a discovered etcd without a profile. Inside a \
                  call or a script, no command falls back to a default cluster that was not selected.",
        remedy: "Write a profile with `profile init`, or name the cluster with `--profile` or `--endpoints`.",
    }
    PROGRAM_NOT_FOUND = "program_not_found" {
        meaning: "A program that the command needs, such as kubectl or a certain version of etcd, was not found.",
        remedy: "Install it, or add its directory to PATH. Repairs and recoveries take the path of etcd as `--etcd`.",
    }
    TOO_LARGE = "too_large" {
        meaning: "A request, a response or a file exceeds a limit of etcd or of etcdsh.",
        remedy: "Split the request, or raise the limit that the message names, as with \
            `setting set max-request-bytes=10MiB`. For a file, check that it is the right one.",
    }
    UNKNOWN_COMMAND = "unknown_command" {
        meaning: "The Nushell plugin has no command with this name.",
        remedy: "Run `etcd --help` to list the commands.",
    }
    UNREADABLE = "unreadable" {
        meaning: "A password, a secret or a file that a script asks for cannot be read.",
        remedy: "Check the path and its permissions. If standard input fails, pass a file instead.",
    }
    WAIT_TIMEOUT = "wait_timeout" {
        meaning: "The state that the command was waiting for was not reached in time, but may still be reached.",
        remedy: "Check the last state, which the message names. If it only takes longer, allow more time, in a change \
            with `--wait`.",
    }
}
