//! Options of `snapshot restore` that are refused, and default paths.

use etcdsh_base::test_errors::{extract_data, summarize_errors};

use super::*;

/// Plans a cluster of one member, without hosts.
pub(super) async fn plan_restore(ctx: &CallContext<'_>, file: &Path) -> plan::PlannedRestore {
    use etcdsh_base::args::Args;
    use etcdsh_base::value::Value;
    let given = [
        ("file", Value::from(file.to_str().unwrap())),
        ("initial_cluster", Value::List(vec!["a=http://127.0.0.1:1".into()])),
        ("allow", Value::List(vec!["member_answers".into()])),
        ("skip_hash_check", true.into()),
    ];
    let args = etcdsh_base::args::complete_args(&[plan::Args::PARAMS], given.into_iter().collect(), &|path| {
        ctx.caller_dirs().absolute_path(path)
    })
    .unwrap();
    plan::PlannedRestore::new(ctx, plan::Args::read(args).unwrap()).await.unwrap()
}

#[test]
fn single_member_from_a_larger_cluster_is_a_warning() {
    assert_eq!([0, 1, 3].map(|members| warn_of_single_member(members).is_some()), [false, false, true]);
}

#[test]
fn empty_values_and_invalid_directory_names_are_refused() {
    let plan_data_dir =
        |args: Args| build_spec(&args, "/home".as_ref()).and_then(|spec| plan_cluster(&spec).map(|_| spec.data_dir));
    let default_args = || Args {
        file: "/b.db".into(),
        name: "default".to_owned(),
        initial_cluster: vec![],
        initial_cluster_token: None,
        initial_advertise_peer_urls: vec![],
        data_dir: None,
        wal_dir: None,
        bump_revision: None,
        mark_compacted: false,
        target_version: None,
        rewrite: false,
        scrub_auth: false,
        reset_root_password: false,
        scrub_alarms: false,
        skip_hash_check: false,
        allow: vec![],
    };
    let named = |name: &str| Args { name: name.to_owned(), ..default_args() };
    let build_args = |list: &str| Args { initial_cluster: vec![list.to_owned()], ..default_args() };
    let refused = [
        plan_data_dir(Args { initial_cluster_token: Some(String::new()), ..default_args() }),
        plan_data_dir(build_args("")),
        plan_data_dir(build_args("default=http://localhost:2380,")),
        plan_data_dir(named("../../esc")),
        plan_data_dir(named("sub/")),
    ];
    insta::assert_snapshot!(summarize_errors(refused.map(Result::unwrap_err)), @r#"
    invalid_argument (initial_cluster_token):
      help:
    invalid_argument (initial_cluster):
      help:
    invalid_argument (initial_cluster):
      help:
    invalid_argument (name): "../../esc"
      help: `--data-dir`
    invalid_argument (name): "sub/"
      help: `--data-dir`
    "#);
    let elsewhere = Args { data_dir: Some("/d".into()), ..named("a/b") };
    // The default WAL path needs no --wal-dir.
    let usual = Args { data_dir: Some("/d".into()), wal_dir: Some("/d/member/wal".into()), ..default_args() };
    assert_eq!(build_spec(&usual, "/home".as_ref()).unwrap().wal_dir, None);
    let made =
        [plan_data_dir(named("..")), plan_data_dir(elsewhere), plan_data_dir(default_args())].map(Result::unwrap);
    assert_eq!(made, ["/home/...etcd", "/d", "/home/default.etcd"].map(PathBuf::from));
}

#[test]
fn each_recommendation_has_its_condition() {
    let all = list_recommendations(None, 1, true, Some("/wal".as_ref()));
    let data = [
        "`--bump-revision` `--mark-compacted` `snapshot restore`",
        "`--scrub-alarms` `alarm list`",
        "`space recover`",
        "/wal",
    ];
    assert_eq!(all.iter().map(|advice| extract_data(advice)).collect::<Vec<_>>(), data);
    let advice = list_recommendations(None, 1, false, None);
    assert_eq!(
        (list_recommendations(None, 0, false, None), list_recommendations(Some(0), 2, false, None)),
        (advice[..1].to_vec(), advice[1..].to_vec())
    );
    assert!(list_recommendations(Some(7), 0, false, None).is_empty());
}
