//! Checks the boundaries in docs/internals/design.md that no lint checks.

use std::path::PathBuf;

use etcdsh_tests::pages::{read_product_sources, read_sources, work_tree_root};

/// Returns the lines of code that contain one of these names, each with its file.
fn find_lines(sources: &[(PathBuf, String)], names: &[&str]) -> Vec<String> {
    let lines = sources.iter().flat_map(|(path, text)| text.lines().map(move |line| (path, line)));
    let code = lines.filter(|(_, line)| !line.trim_start().starts_with("//"));
    let matching = code.filter(|(_, line)| names.iter().any(|name| line.contains(name)));
    matching.map(|(path, line)| format!("{}: {}", path.display(), line.trim())).collect()
}

/// Returns the lines of core outside of `rpc` that contain one of these names.
fn find_lines_outside_rpc(names: &[&str]) -> Vec<String> {
    let outside: Vec<_> =
        read_sources("core").into_iter().filter(|(path, _)| !path.starts_with("core/client/src/rpc")).collect();
    find_lines(&outside, names)
}

#[test]
fn only_rpc_uses_grpc_crates() {
    assert_eq!(
        find_lines_outside_rpc(&["etcd_client::", "tonic::", "prost::", "use tonic", "use etcd_client"]),
        [""; 0]
    );
}

#[test]
fn storage_has_no_async_code_and_no_network() {
    assert_eq!(
        find_lines(&read_sources("core/storage"), &["async ", ".await", "tokio::", "TcpStream", "UdpSocket"]),
        [""; 0]
    );
}

#[test]
fn only_a_running_step_sends_changing_requests() {
    // The writer needs a `WritePermit`, which no other file can create.
    assert_eq!(
        find_lines_outside_rpc(&[".cluster_writer()"]),
        ["core/change/src/engine/step.rs: node.cluster_writer()"]
    );
    let permits = find_lines_outside_rpc(&["WritePermit("]);
    assert_eq!(permits.len(), 2, "it is declared, and created in one place: {permits:?}");
    // Only `lock.rs`, `lock/maintenance.rs` and `named_lock.rs` write locks.
    let is_outside = |line: &String| {
        !["lock", "lock/maintenance", "named_lock"]
            .iter()
            .any(|file| line.starts_with(&format!("core/change/src/engine/{file}.rs: ")))
    };
    let locks = find_lines_outside_rpc(&[".lease_lock()", "LeaseLock<"]);
    assert!(!locks.is_empty());
    assert_eq!(locks.into_iter().filter(is_outside).collect::<Vec<_>>(), [""; 0]);
    // The requests of sandboxes have no guards, so they must not be used for other clusters.
    let sandboxes = find_lines_outside_rpc(&[".sandbox_client()", "SandboxClient<"]).into_iter();
    assert_eq!(sandboxes.filter(|line| !line.starts_with("core/host/src/sandbox/")).collect::<Vec<_>>(), [""; 0]);
}

#[test]
fn only_the_gate_stops_and_starts_members() {
    assert_eq!(
        find_lines(&read_product_sources(), &["ProcessSwitch::new"]),
        ["core/change/src/gate.rs: let switch = ProcessSwitch::new(&host);"]
    );
}

#[test]
fn programs_are_started_only_through_an_environment() {
    // The binary is its own caller.
    let mut sources = read_product_sources();
    sources.retain(|(path, _)| !path.starts_with("rhai-bindings"));

    assert_eq!(
        find_lines(&sources, &[" Command::new", "(Command::new", ":Command::new"]),
        ["core/base/src/program.rs: let mut command = Command::new(program);"],
        "use `dirs.environment().command(…)`"
    );
}

#[test]
fn only_one_front_end_depends_on_each_language() {
    let dependencies = |directory: &str| {
        let manifest = std::fs::read_to_string(work_tree_root().join(directory).join("Cargo.toml")).unwrap();
        let lines = manifest.lines().map(|line| line.split(['.', ' ', '=']).next().unwrap_or_default().to_owned());
        lines.collect::<Vec<_>>()
    };
    let count = |directory: &str, crates: &[&str]| {
        dependencies(directory).into_iter().filter(|name| crates.contains(&name.as_str())).count()
    };
    let nu = ["nu-plugin", "nu-protocol"];
    let rhai = ["rhai", "reedline"];
    let grpc = ["etcd-client", "tonic", "prost"];
    assert_eq!((count("nu-plugin", &nu), count("rhai-bindings", &rhai), count("core/client", &grpc)), (2, 2, 3));
    for directory in
        ["core", "core/base", "core/storage", "core/client", "core/host", "core/observe", "core/change", "core/backup"]
    {
        assert_eq!((count(directory, &nu), count(directory, &rhai)), (0, 0), "in {directory}");
    }
    assert_eq!((count("nu-plugin", &rhai), count("nu-plugin", &grpc)), (0, 0));
    assert_eq!((count("rhai-bindings", &nu), count("rhai-bindings", &grpc)), (0, 0));
}

#[test]
fn front_ends_have_no_code_for_single_operations() {
    for front_end in ["nu-plugin/src", "rhai-bindings/src"] {
        let lines = find_lines(&read_sources(front_end), &["ops::", "\"member_add\"", "\"member add\"", "MemberAdd"]);
        // Tests at the end of a file may call an operation by its name.
        let code = lines.iter().filter(|line| line.contains("etcdsh_core::ops"));
        assert_eq!(code.collect::<Vec<_>>(), Vec::<&String>::new(), "in {front_end}");
    }
}

/// The fixed durations that may be a time limit, by the reason why the profile has no say.
const FIXED_LIMITS: &[(&str, &[&str])] = &[
    ("another request follows, with the whole timeout", &["FAILOVER_TIME", "USUAL_READ_TIME"]),
    ("typing must not block", &["LOOKUP_TIMEOUT"]),
    ("the caller closes its own pipe", &["CLOSING_TIME"]),
    ("the call has failed, and only its explanation is awaited", &["EXPLANATION_TIME"]),
    ("a sample counts whatever arrives in this time", &["SLICE", "MAX_WATCH_TIME"]),
    ("the call is being stopped", &["LAST_SEND_TIME", "ABORT_TIMEOUT", "TERMINATION_GRACE"]),
    ("the response is complete", &["END_TIMEOUT", "DRAIN_TIMEOUT", "REPORT_TIME"]),
    (
        "no response is awaited",
        &["LOCK_TTL", "DIFF_TIMEOUT", "ACCESS_BASE_INTERVAL", "RETRY_INTERVAL", "LEADER_RETRY_DELAY"],
    ),
];

#[test]
fn limits_for_responses_come_from_the_profile() {
    // These wait only for processes that they have started on this host.
    let local = [
        "core/host/src/sandbox",
        "core/src/ops/snapshot/drill.rs",
        "core/src/ops/maintain/install.rs",
        "rhai-bindings/src/commands/own_command.rs",
    ];
    let mut sources = read_product_sources();
    sources.retain(|(path, _)| !local.iter().any(|start| path.starts_with(start)));

    let mut found = Vec::new();
    for (path, text) in &sources {
        let product = text.split("\nmod tests {").next().unwrap();
        for start in [
            " timeout(",
            "(timeout(",
            "::timeout(",
            "with_timeout(",
            "alive_timeout(",
            "Instant::now() + ",
            "for_request().min(",
        ] {
            for rest in product.split(start).skip(1) {
                let name = rest.trim_start().split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap();
                if name.starts_with(char::is_uppercase) && !FIXED_LIMITS.iter().any(|(_, names)| names.contains(&name))
                {
                    found.push(format!("{}: {name}", path.display()));
                }
            }
        }
    }

    assert_eq!(found, [""; 0], "declare a `DefaultLimit`, and pass it to the `TimeLimits` of the profile");
}
