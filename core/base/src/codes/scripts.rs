//! The codes for scripts.

use super::declare_codes;

declare_codes! {
    "Scripts";

    AMBIGUOUS_CLUSTER = "ambiguous_cluster" {
        meaning: "It is unclear which cluster the call should use: the variable `etcd` was redefined, or the \
                  configuration has changed while the script was running.",
        remedy: "Pass the cluster to the function as a parameter; in the interactive shell, choose one with `.use`.",
    }
    ASSERTION_FAILED = "assertion_failed" {
        meaning: "An assertion in a script or a test does not hold.",
        remedy: "Correct the script, or the expected value in the test.",
    }
    COMMAND_FAILED = "command_failed" {
        meaning: "An external program could not be started, or has failed.",
        remedy: "Check that the program and its working directory exist, and run it by hand to see its output.",
    }
    COMMAND_TIMEOUT = "command_timeout" {
        meaning: "An external program did not exit in time.",
        remedy: "Check what it has left unfinished. If it is only slow, pass a longer `timeout` to `run`, or a longer \
            `--wait` to the command.",
    }
    DRY_RUN_IGNORED = "dry_run_ignored" {
        meaning: "A dry run cannot go on: a command has no dry run, or the prediction of a block in Nushell is lost.",
        remedy: "Skip a command without a dry run while the variable ETCDSH_DRY_RUN is set.",
    }
    NO_TERMINAL = "no_terminal" {
        meaning: "The script asks a question, but has no terminal.",
        remedy: "Run it in a terminal, or give it an option for the answer. In a test, call `assume_answer` first.",
    }
    NOT_ALLOWED = "not_allowed" {
        meaning: "The script needs a capability that it was not given.",
        remedy: "If you trust the script, pass that capability to `etcdsh run` with `--allow`.",
    }
    SCRIPT_ERROR = "script_error" {
        meaning: "Rhai could not evaluate a statement of the script.",
        remedy: "Correct the statement; `etcdsh check` finds many such mistakes without running the script.",
    }
    STREAM_TAKEN = "stream_taken" {
        meaning: "The rows of a stream were already read, and a stream can be read only once.",
        remedy: "Keep the rows with `.to_array()`, or call the operation again.",
    }
    THROWN = "thrown" {
        meaning: "The script has thrown a value that is not an error of etcdsh.",
        remedy: "See its message. To tell such errors apart, throw a map with `code` and `message`.",
    }
    TYPE_MISMATCH = "type_mismatch" {
        meaning: "A value has a type or a unit that does not fit its use.",
        remedy: "Convert the value. Write sizes and durations as strings with a unit, such as 2GB and 90s.",
    }
    UNWRITABLE = "unwritable" {
        meaning: "The script cannot write a file.",
        remedy: "Check that the directory exists and is writable, and that its disk has free space.",
    }
    WEBHOOK_FAILED = "webhook_failed" {
        meaning: "The server of the webhook is unreachable, did not respond, or did not report success.",
        remedy: "Check the URL, the headers and the server's CA. Redirects are not followed, and a request without a \
            response may have arrived.",
    }
}
