//! Tests of sizes, durations and times in operators.

use rhai::Engine;
use rstest::rstest;

use super::{catch_script, interpreter, script_value};
use crate::script::capabilities::GrantedCapabilities;

/// A size of 2048 bytes, a duration of 1.5 s, and a difference of one day.
const VALUES: &str = r#"let row = etcd.test_kinds(); let t = "2026-01-02T00:00:00Z"; let age = t - "2026-01-01";"#;

#[rstest]
#[case("row.size", r#""2kB""#, r#""2KiB""#, r#""1m""#)]
#[case("row.span", r#""1s""#, r#""1500ms""#, r#""1m""#)]
#[case("row.span * 2 + row.span / 2", r#""3s""#, r#""3.75s""#, r#""1m""#)]
#[case("2000", r#""1kB""#, r#""2 kB""#, r#""1TB""#)]
#[case("1.5e9", r#""1s""#, r#""1.5s""#, r#""2GB""#)]
#[case("age", r#""30m""#, r#""24h""#, r#""365d""#)]
#[case("age", "row.span", "86_400_000_000_000", "1e15")]
#[case("age", "0", r#"parse_duration("1d")"#, r#"age + "1s""#)]
#[case("age / 1_000_000_000", "3600", "86400", "90000.5")]
#[case("row.span", "1000", "1_500_000_000", "2e9")]
#[case(r#""5min""#, r#""90s""#, r#""300s""#, r#""10min""#)]
#[case(r#""2GB""#, r#""900MB""#, r#""2000MB""#, r#""10GB""#)]
#[case("t", r#""2026-01-02T00:30:00+01:00""#, r#""2026-01-02""#, r#""2026-01-02T00:00:00.5Z""#)]
#[case("t", r#"t - "1h""#, r#""2026-01-01" + age"#, r#""1ms" + t"#)]
#[case("t", "0", "1_767_312_000_000_000_000", "now() + \"36500d\"")]
fn values_are_ordered_by_their_meaning(
    #[case] value: &str,
    #[case] less: &str,
    #[case] same: &str,
    #[case] more: &str,
) {
    let order = "fn order(a, b) { [a < b, a <= b, a > b, a >= b, b > a, b >= a, b < a, b <= a].map(|holds| if holds { 1 } else { 0 }).join(\"\") }";
    let script = format!("{order} {VALUES} [{less}, {same}, {more}].map(|other| order({value}, other))");
    assert_eq!(script_value(&script), r#"["00110011", "01010101", "11001100"]"#);
}

#[rstest]
#[case("5", r#""many""#)]
#[case("5.5", r#""""#)]
#[case("5", r#""10""#)]
#[case("5", r#""5m""#)]
#[case("row.size", r#""1s""#)]
#[case("row.span", r#""2GB""#)]
#[case("row.span", "t")]
#[case("age", "86400")]
#[case("age / 2", "43200.0")]
#[case("age", "row.size")]
#[case("t", "86400")]
#[case("t", r#""24h""#)]
fn comparison_without_a_meaning_is_an_error(#[case] left: &str, #[case] right: &str) {
    let comparisons =
        ["<", "<=", ">", ">="].map(|op| format!("|| {left} {op} {right}, || {right} {op} {left}")).join(", ");
    let script =
        format!("{VALUES} [{comparisons}].map(|compare| {{ {} }})", catch_script("compare.call()", "error.code"));
    assert_eq!(script_value(&script), format!("{:?}", ["type_mismatch"; 8]));
}

#[rstest]
#[case(r#"t + "1h30m""#, r#""2026-01-02T01:30:00Z""#)]
#[case("t - row.span", r#""2026-01-01T23:59:58.500Z""#)]
#[case(r#"t += "1d"; t -= "1h"; t"#, r#""2026-01-02T23:00:00Z""#)]
#[case(r#""2026-01-01" - t"#, "-86400000000000")]
#[case("age /= 1_000_000_000; age > 3600", "true")]
#[case(r#"t + " " + age + " ns, " + row.span + "ns""#, r#""2026-01-02T00:00:00Z 86400000000000 ns, 1500000000ns""#)]
#[case(r#"t - ":" - "Z""#, r#""2026-01-02T000000""#)]
#[case(r#"t.sub_string(0, 10) + 1"#, r#""2026-01-021""#)]
#[case(r#"[row.size == "2KiB", row.size != "2KiB", row.size == 2048, row.none > "1s"]"#, "[false, true, true, false]")]
#[case(
    "let all = [row.span, 7, row.size]; all.sort(); [all, max(row.size, 7), min(row.size, 7)]",
    "[[7, 2048, 1500000000], 2048, 7]"
)]
#[case(
    "[switch row.size { 2048 => 1, _ => 0 }, switch row.size { 0..4000 => 1, _ => 0 }, row.size in 0..4000]",
    "[1, 1, true]"
)]
#[case(r#"etcd.test_echo("a", #{ wait: max(age / 2, 0), size: row.size }).wait"#, "43200000000000")]
#[case(r#"etcd.test_echo("a", #{ wait: row.span }).wait"#, "1500000000")]
#[case(r#""+Inf".to_float() > 8.192"#, "true")]
#[case(r#"[" 42\n".to_int(), "1.5".to_float(), parse_size("2kB"), 2.5.to_int()]"#, "[42, 1.5, 2000, 2]")]
#[case("[format_size(row.size), format_duration(age), format_duration(0 - age)]", r#"["2.0 kB", "1 d", "-1 d"]"#)]
fn calculations_have_their_result(#[case] script: &str, #[case] expected: &str) {
    assert_eq!(script_value(&format!("{VALUES} {script}")), expected);
}

#[rstest]
#[case("t + 3600", "type_mismatch")]
#[case("t - 3600", "type_mismatch")]
#[case("age - 3600", "type_mismatch")]
#[case(r#"t - "2 weeks""#, "invalid_argument")]
#[case(r#"t + "36500d" + "36500d" + "36500d""#, "invalid_argument")]
#[case(r#""4 2".to_int()"#, "invalid_argument")]
#[case(r#"parse_duration("30")"#, "invalid_argument")]
#[case("sleep(0 - age)", "invalid_argument")]
fn calculation_without_a_meaning_is_an_error(#[case] script: &str, #[case] code: &str) {
    assert_eq!(script_value(&format!("{VALUES} {}", catch_script(script, "error.code"))), format!("{code:?}"));
}

#[test]
fn other_operands_have_the_results_of_plain_rhai() {
    let numbers = ["0", "3", "-7", "9223372036854775807", "3.0", "0.1 + 0.2", "3.0000000000000004"];
    let texts = [r#""""#, r#""abcab""#, r#""ab""#, r#""10s""#, r#""9kB""#, r#""9""#];
    let others = ["()", "true", "'a'", "[1]", "#{ a: 1 }", "blob(1, 97)", "1..3"];
    let operators = ["<", "<=", ">", ">=", "==", "!=", "+", "-", "*", "/", "%", "&", "+=", "-=", "*=", "/="];
    let ours = interpreter(GrantedCapabilities::all()).0.engine;
    let plain = Engine::new();
    let all = [&numbers[..], &texts, &others]
        .concat()
        .into_iter()
        .map(|text| (text, plain.eval::<rhai::Dynamic>(text).unwrap()));
    let (all, mut different): (Vec<_>, _) = (all.collect(), Vec::new());
    for operator in operators {
        let script = plain.compile(format!("let c = {{ a {operator} b }}; [a, b, c]")).unwrap();
        for ((left, a), (right, b)) in all.iter().flat_map(|left| all.iter().map(move |right| (left, right))) {
            let is_mixed = |a, b| numbers.contains(a) && texts.contains(b);
            if operator.starts_with(['<', '>', '-']) && (is_mixed(left, right) || is_mixed(right, left)) {
                continue;
            }
            let [found, expected] = [&*ours, &plain].map(|engine| {
                let mut scope = rhai::Scope::new();
                scope.push("a", a.clone()).push("b", b.clone());
                format!(
                    "{:?}",
                    engine.eval_ast_with_scope::<rhai::Dynamic>(&mut scope, &script).map_err(|error| error.to_string())
                )
            });
            if found != expected {
                different.push(format!("{left} {operator} {right}: {found}, not {expected}"));
            }
        }
    }
    assert_eq!(different, [""; 0]);
}
