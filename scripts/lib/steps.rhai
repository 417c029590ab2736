//! Steps that the runbook scripts share: import "lib/steps" as steps;

/// Runs a program that changes something, shows its output, and throws if it fails. The options are those of `run`.
fn change(words, options) {
    let result = run(words, options + #{ live: true });
    if !result.success {
        throw `${words.join(" ")} failed with exit code ${result.status}`;
    }
}

/// Runs a command line as root on the host of a member. The host has the name of the member.
fn change_host(name, line, options) {
    // The name comes from the cluster, and must not be read as an option.
    if name.starts_with("-") {
        throw `cannot pass the member name ${name} to ssh, because it begins with -`;
    }
    change(["ssh", name, `sudo ${line}`], options);
}

/// Prints the plan of a dry run, and throws if the change would be refused. Returns the report.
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
