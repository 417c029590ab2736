//! The manifest of `maintain --install --cronjob`, applied as it is printed.

use etcdsh_tests::s3::{ACCESS_KEY, SECRET_KEY};
use etcdsh_tests::statefulset::TestStatefulSet;
use etcdsh_tests::{ProgramOutput, find_tool, run_command};

use super::{check_backup_and_restore, check_mentions, create_with_profile};

/// Adds settings to the profile. The findings that depend on the load of this host would fail a job.
fn add_settings(set: &TestStatefulSet, settings: &str) {
    let file = set.home.path().join("config/etcdsh/config.toml");
    let ignored = etcdsh_tests::TEST_HOST_CODES;
    let added = format!("[profiles.db]\n{settings}\nmaintain = {{ every = '1d', ignore = {ignored:?} }}\n");
    std::fs::write(&file, std::fs::read_to_string(&file).unwrap().replace("[profiles.db]\n", &added)).unwrap();
}

fn run_kubectl(set: &TestStatefulSet, line: &str) {
    set.run_as_user(&format!("kubectl -n {} {line}", set.namespace));
}

fn apply_manifest(set: &TestStatefulSet, flags: &str) -> ProgramOutput {
    let image = set.import_etcdsh();
    let output = set.run_etcdsh(&format!("maintain --install --cronjob --image {image} {flags} > etcdsh.yaml"));
    check_mentions(&output, &["login done", "admission done"]);

    // Pod Security only warns of the template in a CronJob or a Deployment.
    set.run_as_user("kubectl apply --warnings-as-errors -f etcdsh.yaml");
    output
}

/// Runs a job of the CronJob, which has to succeed, and returns its log.
fn run_job(set: &TestStatefulSet, name: &str) -> String {
    run_kubectl(set, &format!("create job {name} --from cronjob/etcdsh-db"));
    let phase = set.wait_for_shell(&format!(
        "kubectl get pods -l job-name={name} -o jsonpath='{{.items[*].status.phase}}' | grep -E 'Succeeded|Failed'"
    ));
    let log = set.run_shell(&format!("kubectl logs job/{name}"));
    println!("{log}");
    assert_eq!(phase, "Succeeded");

    run_kubectl(set, &format!("delete job {name} --cascade=foreground"));
    log
}

#[test]
#[ignore = "slow"]
fn encrypted_backup_on_the_claim_is_restored() {
    let set = create_with_profile("plain tls auth");
    for arguments in [&["-o", "key.txt"][..], &["-y", "-o", "public.txt", "key.txt"]] {
        run_command(set.command(find_tool("age-keygen")).args(arguments), "").unwrap();
    }
    add_settings(&set, "encrypt_to = ['~/public.txt']");
    apply_manifest(&set, "");

    let restore = || {
        run_kubectl(&set, "scale deployment/etcdsh-db-reader --replicas 1");
        run_kubectl(&set, "rollout status deployment/etcdsh-db-reader --timeout 7m");
        run_kubectl(&set, "exec deployment/etcdsh-db-reader -- tar -cf - backups | tar -xf -");
        run_kubectl(&set, "scale deployment/etcdsh-db-reader --replicas 0");

        set.run_as_user("grep -q age-encryption.org backups/*.age && ! grep -r /writes/ backups");
        set.run_etcdsh("restore cluster backups --identity key.txt --allow cluster_serves");
    };
    check_backup_and_restore(&set, || drop(run_job(&set, "first")), restore);

    // The manifest can be applied again, and the pods share the claim for the restored cluster.
    apply_manifest(&set, "--follow");
    set.wait_for_shell("kubectl logs deployment/etcdsh-db-follow | grep 'saved the base'");
    run_job(&set, "second");
}

#[test]
#[ignore = "slow"]
fn chart_without_tls_is_backed_up_to_a_bucket() {
    let set = create_with_profile("bitnami auth single");
    set.copy_program(&find_tool("versitygw"));
    set.run_shell(&format!(
        "mkdir -p /srv/s3/bucket; systemd-run --quiet /opt/kit/versitygw --access {ACCESS_KEY} --secret {SECRET_KEY} \
         --port 10.99.0.1:7070 posix /srv/s3"
    ));
    add_settings(&set, "backups = 's3://bucket/db'\nstore = { endpoint = 'http://10.99.0.1:7070', allow_http = true }");

    // Nothing here can assume a role, so no job runs with it.
    apply_manifest(&set, "--role-arn arn:aws:iam::123456789012:role/backups");
    apply_manifest(&set, "--service-account etcdsh-db");
    run_kubectl(&set, "delete cronjob/etcdsh-db serviceaccount/etcdsh-db");

    check_mentions(&apply_manifest(&set, ""), &["create the Secret etcdsh-db", "allow_plaintext_credentials"]);
    let keys =
        format!("--from-literal AWS_ACCESS_KEY_ID={ACCESS_KEY} --from-literal AWS_SECRET_ACCESS_KEY={SECRET_KEY}");
    run_kubectl(&set, &format!("create secret generic etcdsh-db {keys}"));
    assert!(run_job(&set, "first").contains("found no corruption"));
    set.run_shell("ls /srv/s3/bucket/db/*.db");

    let small = r#"{"status":{"capacity":{"storage":"1Gi"}}}"#;
    set.run_shell(&format!("kubectl patch pvc data-etcd-0 --subresource status -p '{small}'"));
    check_mentions(&set.try_etcdsh("doctor"), &["claim_too_small", "data-etcd-0"]);
}
