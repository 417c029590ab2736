//! The codes for sandboxes and recordings.

use super::declare_codes;

declare_codes! {
    "Sandboxes and recordings";

    ETCD_NOT_FOUND = "etcd_not_found" {
        meaning: "No etcd binary of the requested version was found.",
        remedy: "Install it, or set ETCDSH_ETCD_DIR to the directories that contain etcd binaries.",
    }
    ETCD_UNUSABLE = "etcd_unusable" {
        meaning: "The given program cannot be used as etcd.",
        remedy: "Pass a version such as 3.6, or the path of an etcd binary.",
    }
    NO_RECORDING = "no_recording" {
        meaning: "The function works only in a test or a replay, or the test has no cluster.",
        remedy: "Run the script with `etcdsh test`, and pass `--sandbox`, or a file from `record` as `--replay`.",
    }
    NOT_RECORDED = "not_recorded" {
        meaning: "The call needs something that the recording does not contain.",
        remedy: "Try it on a test cluster from `sandbox start`.",
    }
    RECORDING_INVALID = "recording_invalid" {
        meaning: "The recording is unreadable or corrupt, or has a format that this etcdsh does not support.",
        remedy: "Check the path, or create a new recording with `record`.",
    }
    SANDBOX_BUSY = "sandbox_busy" {
        meaning: "Another command is changing the sandbox.",
        remedy: "Wait until it has finished, and try again.",
    }
    SANDBOX_EXISTS = "sandbox_exists" {
        meaning: "A sandbox with this name already exists.",
        remedy: "Start it again with `sandbox restart`, delete it with `sandbox stop`, or choose another name.",
    }
    SANDBOX_FAILED = "sandbox_failed" {
        meaning: "A file, a certificate or a process of the sandbox cannot be created or read.",
        remedy: "Correct the cause in the message. If the state file is invalid, end the sandbox's etcd processes, and \
            delete its directory.",
    }
    SANDBOX_MEMBER_ENDED = "sandbox_member_ended" {
        meaning: "A member of the sandbox has exited.",
        remedy: "See the end of its log in the message. If it has lost its data, run `cluster recover` on the \
            sandbox.",
    }
    SANDBOX_MEMBER_SURVIVED = "sandbox_member_survived" {
        meaning: "A member of the sandbox kept running although it should have exited.",
        remedy: "Check it with `sandbox list`, and end it with `sandbox stop`.",
    }
    SANDBOX_NOT_FOUND = "sandbox_not_found" {
        meaning: "There is no sandbox with this name.",
        remedy: "Start one with `sandbox start`, or pass an existing one with `--name`.",
    }
    SANDBOX_STATE = "sandbox_state" {
        meaning: "The process or the data of the sandbox member are not in the state that the command needs.",
        remedy: "Check the member with `sandbox list`.",
    }
}
