//! Input files are opened for reading only, and stay unchanged.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use etcdsh_core::catalogue::CATALOGUE;
use etcdsh_core::sandbox::SandboxOptions;
use etcdsh_core::spec::OperationTarget;
use etcdsh_tests::{ProgramOutput, find_program};
use serde_json::json;

use crate::files::offline::{save_snapshot, start_with_data};

/// Returns the modification time and the content of every file below these paths.
fn read_content(paths: &[&Path]) -> BTreeMap<PathBuf, (SystemTime, Vec<u8>)> {
    let mut left: Vec<PathBuf> = paths.iter().map(|path| path.to_path_buf()).collect();
    let mut content = BTreeMap::new();
    while let Some(path) = left.pop() {
        let modified = path.metadata().unwrap().modified().unwrap();
        let bytes = if path.is_dir() {
            left.extend(fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()));
            Vec::new()
        } else {
            fs::read(&path).unwrap()
        };
        content.insert(path, (modified, bytes));
    }
    content
}

/// Returns a script with every operation on a snapshot and on the data directory of a stopped member. The catalogue
/// lists the operations that read a file instead of a cluster.
fn write_script(snapshot: &Path, data_dir: &Path, made: &Path) -> String {
    let reading = CATALOGUE.iter().filter(|entry| entry.spec.target == OperationTarget::ClusterOrFile);
    let reading = reading.map(|entry| {
        let words = match entry.spec.name {
            "get" | "history" => r#""/k/07/x""#,
            "kube get" => r#""pod", "web""#,
            "kube export" => r#"#{ namespace: "kube-system", skip_unreadable: true }"#,
            _ => "",
        };
        format!("    all(db.{}({words}));\n", entry.spec.name.replace(' ', "_"))
    });
    let reading: String = reading.collect();
    assert!(reading.lines().count() > 8, "{reading}");
    let sources = [snapshot, data_dir, made].map(|path| format!("{:?}", path.display().to_string())).join(", ");
    format!(
        r#"fn all(answer) {{ if type_of(answer) == "Rows" {{ answer.to_array() }} else {{ answer }} }}
let given = [{sources}];
let snapshot = given[0]; let data_dir = given[1]; let made = given[2];
for db in [open_db(snapshot), open_db(data_dir), open_db(data_dir + "/member/snap/db")] {{
{reading}}}
etcd.snapshot_status(snapshot);
etcd.snapshot_verify(snapshot, #{{ against: data_dir }});
etcd.snapshot_verify(data_dir, #{{ against: snapshot }});
etcd.snapshot_diff(snapshot, data_dir);
all(etcd.snapshot_diff_keys(snapshot, data_dir));
etcd.snapshot_restore(snapshot, #{{ data_dir: made + "/1" }});
etcd.snapshot_restore(snapshot, #{{ data_dir: made + "/2", rewrite: true, bump_revision: 5, mark_compacted: true }});
etcd.snapshot_restore(data_dir + "/member/snap/db", #{{ data_dir: made + "/3", skip_hash_check: true }});
etcd.snapshot_restore_plan(snapshot);
etcd.snapshot_restore_plan(snapshot, #{{ data_dirs: made + "/4" }});
etcd.wal_list(data_dir);
print("done");
"#
    )
}

#[test]
fn input_files_are_only_read() {
    let cluster = start_with_data("3.6", SandboxOptions::default());
    // By this key, the Kubernetes operations find the others.
    cluster.run_etcdctl(&["put", "/registry/namespaces/kube-system", "x"]);
    let snapshot = save_snapshot(&cluster, "whole.db");
    let member = cluster.sandbox.members().unwrap().remove(0);
    cluster.kill(&[member.name()]);
    let data_dir = member.data_dir();
    let made = cluster.home().join("made");
    fs::create_dir(&made).unwrap();
    let before = read_content(&[&snapshot, &data_dir]);

    let log = cluster.home().join("strace.log");
    let mut command = cluster.command(etcdsh_tests::find_strace());
    command.args(["-f", "-qq", "-o", log.to_str().unwrap(), "-e", "trace=%file"]);
    let output = ProgramOutput::run(
        command.arg(find_program("etcdsh")).args(["eval", &write_script(&snapshot, &data_dir, &made)]),
    );
    assert_eq!(output.stdout, "done\n", "{output:?}");
    cluster.call("snapshot drill", json!({ "file": snapshot, "etcd": cluster.tools.directory })).unwrap();
    assert!(read_content(&[&snapshot, &data_dir]) == before, "a file was changed");

    let log = fs::read_to_string(&log).unwrap();
    let ours = [&snapshot, &data_dir].map(|path| format!("\"{}", path.display()));
    let of_ours = |line: &&str| !line.contains(" execve(") && ours.iter().any(|path| line.contains(path));
    let calls: Vec<&str> = log.lines().filter(of_ours).collect();
    let is_reading = |line: &str| {
        let call = line.split_whitespace().nth(1).unwrap_or_default().split('(').next().unwrap_or_default();
        let looks = ["stat", "lstat", "statx", "newfstatat", "readlink", "access", "getxattr", "statfs"];
        looks.contains(&call)
            || (["open", "openat"].contains(&call) && line.contains("O_RDONLY") && !line.contains("O_CREAT"))
    };
    let opened = calls.iter().filter(|line| line.contains("O_RDONLY")).count();
    let others: Vec<_> = calls.iter().filter(|line| !is_reading(line)).collect();
    assert!(opened > 30 && others.is_empty(), "{opened} times opened, and {others:#?}");
}
