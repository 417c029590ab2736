#!/usr/bin/env -S etcdsh run
//! Prints current and upcoming problems in all given clusters. Exits with code 3 if the most severe finding is a
//! warning, 4 if it is an error, and 1 if a cluster could not be checked.
//!
//! When to use: daily from a timer, and before a change.
//! Command: etcdsh run scripts/doctor.rhai [--ignore CODE,CODE] [PROFILE ...]

let opts = options(["profiles..."], #{ ignore: "" });
let ignore = if opts.ignore == "" { [] } else { opts.ignore.split(",") };

let code = 0;
let failed = false;
for name in if opts.profiles.is_empty() { [""] } else { opts.profiles } {
    let rows = [];
    try {
        let cluster = if name == "" { etcd } else { connect(name) };
        rows = cluster.doctor(#{ ignore: ignore });
    } catch (error) {
        if name == "" { throw error; }
        // A failure does not stop the checks of other clusters.
        debug(`error: ${name}: ${error.message}; ${error.hint}`);
        failed = true;
    }
    for row in rows {
        let subject = name;
        if row.member != () { subject += if subject == "" { row.member } else { "/" + row.member }; }
        if subject != "" { subject += " "; }
        print(`${row.severity} ${subject}${row.message} [${row.code}]`);
        print(`    ${row.remedy}`);
        code = switch row.severity { "error" => 4, "warning" if code < 3 => 3, _ => code };
    }
}
if failed && code < 4 { exit(1); }
if code == 0 { print("nothing is wrong"); }
exit(code);
