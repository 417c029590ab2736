//! Tests of the scripts that change keys, which a recording lacks: etcdsh test --sandbox keys_test.rhai

fn list_values(cluster) {
    cluster.keys(#{ prefix: "/" }).map(|row| [row.key, row.value]).to_array()
}

fn test_prefix_is_copied_to_another_cluster() {
    assume_cluster("copy");
    let copy = connect("copy");
    let binary = blob(3, 255);
    etcd.import_keys([#{ key: "/app/a", value: "new" }, #{ key: "/app/b", value: binary }, #{ key: "/other", value: "1" }]);
    copy.import_keys(["/app/a", "/app/x", "/app/y", "/own"].map(|key| #{ key: key, value: "old" }));
    let before = list_values(copy);
    let words = ["sandbox", "copy", "/app/", "--max-deletions"];

    assert_eq(run_script("../sync-prefix.rhai", words + ["2", "--dry-run"]).exit_code, 0);
    assert_eq(run_script("../sync-prefix.rhai", words + ["1"]).exit_code, 1);
    assert_eq(list_values(copy), before);

    assert_eq(run_script("../sync-prefix.rhai", words + ["2"]).exit_code, 0);
    assert_eq(list_values(copy), [["/app/a", "new"], ["/app/b", binary], ["/own", "old"]]);
}
