//! Tests of the replay itself, on three.json.

fn list_codes() { etcd.doctor().filter(|row| row.severity != "info").map(|row| row.code) }
fn list_verdicts() { etcd.health().map(|row| `${row.name} ${row.verdict}`) }

fn test_member_goes_down_and_is_replaced() {
    let before = list_codes();
    let old = etcd.member_list()[1];
    assume_down("infra2");
    assert_eq(list_verdicts(), ["infra2 down", "infra1 healthy", "infra3 healthy"]);
    assert("member_unhealthy" in list_codes() && "no_tolerance" in list_codes());
    let report = etcd.member_replace("infra2");
    assert(report.ok && report.executed && report.journal == ());
    let member = etcd.member_list()[1];
    assert_eq([member.name, member.member_id, member.client_urls], ["infra2", report.member_id, old.client_urls]);
    assert(member.member_id != old.member_id);
    sleep("1min");
    assert_eq([etcd.quorum().verdict, list_codes()], ["healthy", before]);
}

fn test_each_test_starts_from_the_file() {
    assert_eq([etcd.quorum().verdict, effects()], ["healthy", []]);
    assert(etcd.member_list()[1].member_id.len() > 8);
}

fn test_leader_that_is_down_gets_a_successor() {
    let leader = etcd.quorum().leader;
    assume_down(leader);
    assert(etcd.quorum().leader !in [leader, ()]);
    assume_up(leader);
    assert_eq(etcd.quorum().verdict, "healthy");
}

fn test_quorum_is_lost_and_comes_back() {
    assume_no_quorum();
    let quorum = etcd.quorum();
    assert_eq([quorum.verdict, quorum.waiting, quorum.leader], ["no_quorum", ["infra1"], ()]);
    assert_eq(list_codes()[0], "no_quorum");
    assert_throws("no_quorum", || etcd.member_remove("infra3"));
    etcd.rolling_restart(#{ members: ["infra2", "infra3"] });
    assert_eq(etcd.quorum().verdict, "healthy");
}

fn test_stopped_cluster_starts() {
    for member in etcd.member_list() { assume_down(member.name); }
    assert_eq(list_verdicts(), ["infra1 down", "infra2 down", "infra3 down"]);
    assert_throws("unreachable", || etcd.status());
    etcd.rolling_restart();
    assert_eq(etcd.quorum().verdict, "healthy");
}

fn test_full_disk_refuses_what_needs_room() {
    assume_disk_full("infra3");
    assert("disk_almost_full" in list_codes());
    assert_throws("disk_full", || etcd.defrag(#{ members: ["infra3"] }));
    assert(etcd.defrag(#{ members: ["infra2"] }).ok);
    assume_down("infra3");
    assert_eq(etcd.can("replace", "infra3").refusals.map(|refusal| refusal.code), ["disk_full"]);
}

fn test_alarm_is_raised_and_disarmed() {
    assume_alarm("infra1", "nospace");
    assert_eq(etcd.alarm_list().map(|row| [row.name, row.alarm]), [["infra1", "nospace"]]);
    assert("alarm_raised" in list_codes());
    assert_eq(run_script("../../scripts/nospace.rhai").error, ());
    assert_eq(etcd.alarm_list(), []);
}

fn test_backups_grow_old_and_are_renewed() {
    assume_backup_age("3d");
    assert(now() - etcd.backup_list()[0].time > "71h" && "backup_old" in list_codes());
    assert_eq(etcd.backup_list(#{ at: "4d" }), []);
    assert_eq(etcd.backup_run(#{ keep_last: 1 }).removed.len(), 1);
    assert(etcd.backup_list().len() == 1 && "backup_old" !in list_codes());
    assert_throws("not_recorded", || etcd.backup_list("/elsewhere"));
}

fn test_time_passes_without_waiting() {
    let start = now();
    assert_throws("wait_timeout", || wait_until(|| false, "1h", #{ interval: "1min" }));
    assert(now() - start >= "1h" && now() - start < "61min");
    sleep("4000d");
    assert("server_cert_expiring" in list_codes());
}

fn test_effects_are_held_back() {
    assume_answer("run", #{ stdout: "active" });
    assume_answer("confirm", true);
    assert_eq([run(["false"]).stdout, run(["false"]).success, confirm("Go on?")], ["active", true, true]);
    assert_throws("no_terminal", || confirm("Again?"));
    write_file("/missing/log", "a");
    write_file("/missing/log", "b", #{ append: true });
    assert_eq(read_file("/missing/log"), "ab");
    assert_eq(webhook("http://127.0.0.1:1/hook", #{ text: "down" }).status, 200);
    assert_eq(effects().map(|effect| effect.function), ["run", "run", "write_file", "write_file", "webhook"]);
    assert_eq(effects()[4].body.text, "down");
}

fn test_host_closure_is_called() {
    assert(etcd.rolling_restart(|member| run(["reboot", member.name])).ok);
    assert_eq(effects().len(), 3);
    assert_throws("it was called", || etcd.rolling_restart(|member| { throw "it was called"; }));
}

fn test_users_and_roles_change() {
    etcd.role_add("reader");
    etcd.user_add("ann");
    assert_eq(etcd.user_grant("ann", "reader").steps.map(|step| step.outcome), ["done"]);
    assert_eq(etcd.user_grant("ann", "reader").steps.map(|step| step.outcome), ["already"]);
}

fn test_ready_scripts_run() {
    assert_eq(run_script("../../scripts/health.rhai").exit_code, 0);
    assume_down("infra2");
    let checked = run_script("../../scripts/health.rhai");
    assert(checked.exit_code == 1 && "cluster is degraded" in checked.output);
    assert_eq(run_script("../../scripts/doctor.rhai").exit_code, 4);
    assert_eq(run_script("../../scripts/recover-member.rhai", ["infra2"]).error, ());
    assert_eq(run_script("../../scripts/health.rhai").exit_code, 0);
}
