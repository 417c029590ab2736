//! Steps that the runbook scripts share: import "lib/steps" as steps;

/// Returns true if `hosts` in the profile has a machine for a member. Sandboxes and StatefulSets have none.
fn has_host(name) {
    try {
        // This fails for the read-only hosts of k3s, and a recording has no profile.
        etcd.member_exec(name, ["true"], #{ dry_run: true });
        return etcd.profile_show().some(|row| row.setting == "hosts" && name in row.value.split(", "));
    } catch {
        return false;
    }
}

/// Runs a command line as root on the host of a member. Unless the profile has that host, it has the name of the member.
fn change_host(name, line) {
    change_host(name, line, ());
}

/// The same. Text for the standard input of the command always goes through ssh.
fn change_host(name, line, input) {
    if input == () && has_host(name) {
        let result = etcd.member_exec(name, ["sh", "-c", line]);
        print(if result.changed { result.stdout + result.stderr } else { result.summary });
        return;
    }

    // The name comes from the cluster, and must not be read as an option.
    if name.starts_with("-") {
        throw `cannot pass the member name ${name} to ssh, because it begins with -`;
    }
    run(["ssh", name, `sudo ${line}`], #{ stdin: input, live: true });
}

/// Prints the plan of a dry run, and throws if a preview has found a refusal. Returns the report.
fn show_plan(report) {
    if !report.executed {
        for step in report.plan {
            print(`${step.step} ${step.target}: ${step.reason}`);
        }
        if !report.ok {
            throw "the change would be refused: " + report.refusals.map(|refusal| refusal.message).join("; ");
        }
    }
    report
}
