//! Answers of reading commands in the real Nushell: columns, types and values.

use etcdsh_core::args::Kind;
use etcdsh_core::report::ReportShape;
use etcdsh_tests::{NuError, SharedCluster, TestCluster, with_tls};
use serde_json::{Value, json};

/// The reading commands that need no argument.
const READING: &[&str] = &["status", "health", "quorum", "member list", "alarm list", "keys", "sandbox list"];

/// Checks whether a column may have a value with this description from Nushell.
fn fits_column(kind: Kind, optional: bool, described: &str) -> bool {
    let expected = match kind {
        Kind::Bool => "bool",
        Kind::Int => "int",
        Kind::Float | Kind::Share => "float",
        Kind::Size => "filesize",
        Kind::Elapsed => "duration",
        Kind::Time => "datetime",
        Kind::List(_) => "list",
        Kind::Record(_) | Kind::Map => "record",
        Kind::KeyBytes => return matches!(described, "string" | "binary") || (optional && described == "nothing"),
        _ => "string",
    };
    let described_list = described.starts_with("table") || described.starts_with("list");
    described.starts_with(expected) || (expected == "list" && described_list) || (optional && described == "nothing")
}

#[test]
fn columns_and_types_match_the_catalogue() {
    let cluster = TestCluster::start("3.6", with_tls(3));
    cluster.run_etcdctl(&["put", "/a", "b"]);
    for name in READING {
        let script = format!(
            "$env.ETCDSH_PROFILE = 'sandbox'; let rows = etcd {name} | do {{ let it = $in; if ($it | describe) =~ '^record' {{ [$it] }} else {{ $it }} }}
             $rows | each {{|row| $row | items {{|column, value| [$column, ($value | describe)]}} }} | to json --raw"
        );
        let rows = cluster.run_nu(&script).parse_json();
        let entry = etcdsh_core::catalogue::find_entry(name).unwrap();
        assert!(!rows.as_array().unwrap().is_empty() || *name == "alarm list", "{name}");
        for row in rows.as_array().unwrap() {
            let row = row.as_array().unwrap();
            assert_eq!(row.len(), entry.shape.columns().len(), "{name}");
            for column in entry.shape.columns() {
                let cell = row.iter().find(|cell| cell[0] == column.name).expect(column.name);
                let described = cell[1].as_str().unwrap();
                assert!(fits_column(column.kind, column.optional, described), "{name} {}: {described}", column.name);
            }
        }
    }
}

#[test]
fn stopped_member_has_a_row_in_every_table() {
    let cluster = TestCluster::start("3.6", with_tls(3));
    cluster.kill_and_wait_for_others("infra3");
    let script = "$env.ETCDSH_PROFILE = 'sandbox'; {health: (etcd health | select name verdict error | sort-by name), \
                  status: (etcd status | get name | sort), quorum: (etcd quorum)} | to json --raw";
    let output = cluster.run_nu(script).parse_json();
    let verdicts: Vec<_> = output["health"].as_array().unwrap().iter().map(|row| row["verdict"].clone()).collect();
    assert_eq!(verdicts, ["healthy", "healthy", "down"], "{output:#}");
    assert!(output["health"][2]["error"].is_string(), "{output:#}");
    let table = cluster.run_nu("etcd health --profile sandbox | table --width 80").stdout;
    let shown = ["verdict", "error", "down", "refused"].iter().all(|word| table.contains(word));
    assert!(shown, "80 columns show the cause:\n{table}");
    assert_eq!(output["status"], json!(["infra1", "infra2", "infra3"]));
    assert_eq!(output["quorum"]["tolerance"], 0, "{output:#}");
}

#[test]
fn keys_and_values_keep_their_bytes() {
    let cluster = TestCluster::start("3.6", with_tls(3));
    cluster.run_etcdctl(&["put", "/text", "né"]);
    cluster.run_etcdctl(&["put", "/nul", "a\u{1}b"]);
    let script = "$env.ETCDSH_PROFILE = 'sandbox'; [(etcd get /text | get value) (etcd get /nul | get value | describe) \
                  (etcd keys --prefix / | get key) (etcd keys --keys-only | get value | uniq) (etcd get 0x[2f 74 65 78 74] | get value)] \
                  | to json --raw";
    let expected = json!(["né", "binary", ["/nul", "/text"], [null], "né"]);
    assert_eq!(cluster.run_nu(script).parse_json(), expected);
}

#[test]
fn missing_key_returns_nothing() {
    let cluster = SharedCluster::join(true);
    let entry = etcdsh_core::catalogue::find_entry("get").unwrap();
    assert!(matches!(entry.shape, ReportShape::Maybe(_)));
    let output = cluster.run_nu("etcd get /none --profile sandbox | to json --raw");
    assert_eq!(output.parse_json(), Value::Null);
}

#[test]
fn change_reports_whether_it_was_executed() {
    let cluster = TestCluster::start("3.6", with_tls(3));
    let script = "$env.ETCDSH_PROFILE = 'sandbox'; let dry = etcd member remove infra3 --allow member_healthy --dry-run; \
                  let done = etcd member remove infra3 --allow member_healthy; \
                  {dry: ($dry | select executed ok), done: ($done | select executed ok), left: (etcd member list | get name | sort)} \
                  | to json --raw";
    let output = cluster.run_nu(script).parse_json();
    assert_eq!(output["dry"], json!({"executed": false, "ok": true}), "{output:#}");
    assert_eq!(output["done"], json!({"executed": true, "ok": true}), "{output:#}");
    assert_eq!(output["left"], json!(["infra1", "infra2"]));
}

#[test]
fn refused_change_names_its_codes_and_no_dangerous_override() {
    let cluster = TestCluster::start("3.6", with_tls(3));
    let [gone, there] = cluster.list_followers().try_into().unwrap();
    cluster.kill(&[&gone]);
    let NuError { code, details, .. } =
        cluster.catch_nu_error(&format!("etcd member remove {there} --profile sandbox"));
    let refusals = [0, 1].map(|index| details["inner"][index]["code"].as_str().unwrap());
    assert_eq!(
        (code.as_str(), refusals),
        ("etcd::quorum_at_risk", ["etcd::quorum_at_risk", "etcd::server_would_refuse"])
    );
    let help = details["help"].as_str().unwrap();
    assert!(help.contains("cluster recover") && !help.contains("--allow"), "{help}");
    let dry = format!("etcd member remove {there} --profile sandbox --dry-run | get refusals.code | to json --raw");
    assert_eq!(cluster.run_nu(&dry).parse_json(), json!(["quorum_at_risk", "server_would_refuse"]));
}
