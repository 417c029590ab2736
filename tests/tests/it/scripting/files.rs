//! Files and directories in a script, in its dry run and in its test.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use etcdsh_core::catalogue::CATALOGUE;
use etcdsh_core::frontend::output_paths::list_output_paths;
use etcdsh_core::spec::Capability;
use etcdsh_tests::{ProgramOutput, TestCluster, TestHome, without_tls};

fn run_to_success(home: &TestHome, line: &str) -> ProgramOutput {
    let output = home.run_etcdsh(line);
    assert!(output.status.success(), "{line}: {output:?}");
    output
}

/// Returns the inode of each entry, which a replacement changes.
fn list_inodes(directory: &Path) -> BTreeMap<PathBuf, u64> {
    let entries = directory.read_dir().unwrap().map(Result::unwrap);
    entries.map(|entry| (entry.path(), entry.metadata().unwrap().ino())).collect()
}

const ROTATION: &str = r#"options(#{ dry_run: false });
    create_dir("logs/new/empty");
    write_file("logs/c", "123");
    while list_dir("logs").len() > 2 { delete_file(list_dir("./logs/")[0].path); }
    delete_file("logs/a", #{ if_exists: true });

    let files = list_dir("logs");
    print([files.map(|file| file.name), files[0].size, now() - files[0].modified < "1d", files[1].is_dir]);
    print([list_dir("logs/new/empty"), file_exists("logs/a"), read_file("logs/c")]);
    try { delete_file("logs/new"); } catch (error) { print(error.code); }
    try { create_dir("logs/c/d"); } catch (error) { print(error.code); }
    try { list_dir("none"); } catch (error) { print(error.code); }"#;

#[test]
fn dry_run_and_test_predict_the_files_of_the_real_run() {
    let expected = "[[\"c\", \"new\"], 3, true, true]\n[[], false, \"123\"]\nunwritable\nunwritable\nunreadable\n";
    let home = TestHome::new();
    home.write_file("logs/a", "");
    home.write_file("logs/b", "");
    home.write_file("rotate.rhai", ROTATION);
    home.write_file(
        "a_test.rhai",
        &format!("fn test_a() {{ assert_eq(run_script(\"rotate.rhai\").output, {expected:?}); }}"),
    );
    let before = list_inodes(&home.path().join("logs"));

    run_to_success(&home, "check --allow files rotate.rhai");
    run_to_success(&home, "test a_test.rhai");
    let dry = run_to_success(&home, "run rotate.rhai --dry-run");
    assert!(dry.stdout == expected && dry.stderr.contains("logs/b"), "{dry:?}");
    assert_eq!(list_inodes(&home.path().join("logs")), before);

    for _ in 0..2 {
        assert_eq!(run_to_success(&home, "run --allow files rotate.rhai").stdout, expected);
    }
    assert!(home.path().join("logs/new/empty").is_dir() && !home.path().join("logs/b").exists());
}

const OUTPUTS: &str = r#"options(#{ dry_run: false });
    create_dir("out");
    create_dir("out/backups");
    etcd.backup_list("out/backups");
    write_file("out/keys.jsonl", #{ key: "/copy", value: etcd.get("/a").value }.to_json());
    if etcd.import_keys("out/keys.jsonl").plan.is_empty() { throw "the import has read an old file"; }

    etcd.snapshot_save("out/forced.db", #{ force: true });
    print(open_db("out/forced.db").get("/a").value);

    delete_file("out/deleted.db", #{ if_exists: true });
    etcd.snapshot_save("out/deleted.db");
    etcd.snapshot_verify("out/deleted.db", #{ fail_on: "error" });

    etcd.snapshot_save("out/scratch.db");
    delete_file("out/scratch.db");
    etcd.record("out/cluster.json", #{ sample: "1s" });"#;

#[test]
fn dry_run_works_before_and_after_the_real_run_and_replaces_no_file() {
    let cluster = TestCluster::start("3.6", without_tls(1));
    cluster.write_file("save.rhai", OUTPUTS);
    let out = cluster.home().join("out");
    let run = |value: &str, options: &str| {
        cluster.run_etcdctl(&["put", "/a", value]);
        let output = run_to_success(&cluster, &format!("run --profile sandbox --allow all save.rhai{options}"));
        assert!(output.stdout.trim() == value && !output.stderr.contains("would fail"), "{output:?}");
    };

    run("first", " --dry-run");
    assert!(!out.exists());

    run("second", "");
    let before = list_inodes(&out);
    run("third", " --dry-run");
    assert_eq!(list_inodes(&out), before);

    cluster.write_file("save.rhai", r#"options(#{ dry_run: false }); etcd.snapshot_save("out/forced.db");"#);
    let output = cluster.run_etcdsh("run --profile sandbox --allow all save.rhai --dry-run");
    assert!(output.status.code() == Some(1) && output.stderr.contains("already exists"), "{output:?}");
    assert!(list_inodes(&out) == before, "{output:?}");

    let script = r#"options(#{ dry_run: false }); etcd.snapshot_save("new.db"); write_file("none/a", "");"#;
    cluster.write_file("save.rhai", script);
    let output = run_to_success(&cluster, "run --profile sandbox --allow all save.rhai --dry-run");
    assert!(!cluster.home().join("new.db").exists() && output.stderr.contains("would fail to write"), "{output:?}");
}

#[test]
fn each_operation_that_acts_in_a_dry_run_lists_its_outputs() {
    for entry in CATALOGUE.iter().filter(|entry| !entry.has_dry_run()) {
        // These write only files of their own.
        if matches!(entry.spec.capability, Capability::Read | Capability::Sandbox) || entry.spec.name == "disk test" {
            continue;
        }

        let args = entry.all_params().map(|param| (param.name, "x".into())).collect();
        assert!(!list_output_paths(entry, &args).is_empty(), "{}", entry.spec.name);
    }
}
