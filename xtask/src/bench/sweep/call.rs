//! The calls of the sweep, in the syntax of each front end.

use std::process::Command;

use crate::bench::read_file;
use crate::bench::servers::BenchCluster;
use crate::error::Result;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FrontEnd {
    CommandLine,
    Rhai,
    Nushell,
}

pub(super) const FRONT_ENDS: [FrontEnd; 3] = [FrontEnd::CommandLine, FrontEnd::Rhai, FrontEnd::Nushell];

/// How the job of a call grows with the input.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum JobGrowth {
    Constant,
    Linear,
}

#[derive(Debug)]
pub(super) struct SweepCall {
    pub(super) growth: JobGrowth,
    operation: &'static str,
    arguments: &'static str,
}

#[derive(Debug)]
pub(super) enum SweepLine {
    /// A shell command, which is not timed.
    Preparation(&'static str),
    Call(SweepCall),
}

/// Reads `calls.txt`, which explains its format.
pub(super) fn list_sections() -> impl Iterator<Item = Vec<SweepLine>> {
    include_str!("calls.txt").split("\n\n").map(|section| section.lines().filter_map(SweepLine::parse).collect())
}

impl SweepLine {
    fn parse(line: &'static str) -> Option<Self> {
        let (mark, rest) = line.split_once(' ')?;
        let (operation, arguments) = rest.split_once(": ").unwrap_or((rest, ""));

        match mark {
            "$" => Some(SweepLine::Preparation(rest)),
            "=" => Some(SweepLine::Call(SweepCall { growth: JobGrowth::Constant, operation, arguments })),
            "*" => Some(SweepLine::Call(SweepCall { growth: JobGrowth::Linear, operation, arguments })),
            _ => None,
        }
    }

    pub(super) fn into_call(self) -> Option<SweepCall> {
        match self {
            SweepLine::Preparation(_) => None,
            SweepLine::Call(call) => Some(call),
        }
    }
}

impl SweepCall {
    pub(super) fn to_words(&self) -> String {
        format!("{} {}", self.operation, self.arguments).trim().to_owned()
    }

    pub(super) fn to_command(&self, cluster: &BenchCluster<'_>, front_end: FrontEnd) -> Result<Command> {
        let mut words = Vec::new();
        for word in self.arguments.split_whitespace() {
            words.push(match word.split_once('@') {
                Some((start, file)) => format!("{start}{}", read_file(file)?.trim()),
                None => word.to_owned(),
            });
        }

        let profile = words.extract_if(.., |word| word.starts_with("--profile=")).next();
        let profile = profile.as_ref().and_then(|word| word.split_once('=')).map(|(_, name)| name);

        let etcdsh_command = |start: &str, arguments: Vec<String>| {
            let mut command = cluster.bench.command(&format!("etcdsh {start} --output=jsonl"));
            command.args(arguments);
            command
        };
        let mut command = match front_end {
            FrontEnd::CommandLine => {
                etcdsh_command(self.operation, words.iter().map(|word| format_word(word)).collect())
            }
            FrontEnd::Rhai => etcdsh_command("eval", vec![format_rhai(self.operation, &words)]),
            FrontEnd::Nushell => cluster.nu_command(&format_nushell(self.operation, &words)),
        };
        command.env("ETCDSH_PROFILE", profile.unwrap_or(cluster.sandbox.name));
        Ok(command)
    }
}

fn format_word(word: &str) -> String {
    word.split_once('|').map_or_else(|| word.to_owned(), |(option, _)| format!("{option}true"))
}

/// Turns `put` with `/a 1 --ttl=1hr` into `etcd.put("/a", 1, #{ttl: "1hr"})`.
fn format_rhai(operation: &str, words: &[String]) -> String {
    let format_value = |word: &str| match word {
        _ if word.starts_with('|') => format!("{word} true"),
        _ if word.contains(',') => format!("{:?}", Vec::from_iter(word.split(','))),
        _ if word.parse::<u32>().is_ok() => word.to_owned(),
        _ => format!("{word:?}"),
    };

    let mut arguments = Vec::new();
    let mut options = Vec::new();
    for word in words.iter().filter(|word| *word != "--") {
        match word.strip_prefix("--").map(|option| option.split_once('=').unwrap_or((option, ""))) {
            Some((name, "")) => options.push(format!("{}: true", name.replace('-', "_"))),
            Some((name, value)) => options.push(format!("{}: {}", name.replace('-', "_"), format_value(value))),
            None => arguments.push(format_value(word)),
        }
    }
    if !options.is_empty() {
        arguments.push(format!("#{{{}}}", options.join(", ")));
    }

    // `import` is a keyword.
    let function = if operation == "import" { "import_keys".to_owned() } else { operation.replace([' ', '-'], "_") };
    format!("etcd.{function}({})", arguments.join(", "))
}

fn format_nushell(operation: &str, words: &[String]) -> String {
    let format_value = |word: &str| match word {
        _ if word.starts_with('|') => format!("{{{word} true}}"),
        _ if word.contains(',') => format!("[{word}]"),
        _ if word.trim_end_matches("sec").trim_end_matches("hr").parse::<u32>().is_ok() => word.to_owned(),
        _ => format!("{word:?}"),
    };

    let arguments = words.iter().filter(|word| *word != "--").map(|word| match word.split_once('=') {
        Some((option, value)) if word.starts_with("--") => format!(" {option} {}", format_value(value)),
        _ if word.starts_with("--") => format!(" {word}"),
        _ => format!(" {}", format_value(word)),
    });
    format!("etcd {operation}{} | collect | ignore", String::from_iter(arguments))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_operation_has_a_call_or_a_reason() {
        let reference = read_file("../docs/reference/nushell.md").unwrap();
        let operations: Vec<_> = reference.lines().filter_map(|line| line.strip_prefix("## etcd ")).collect();
        let called: Vec<_> =
            list_sections().flatten().filter_map(SweepLine::into_call).map(|call| call.operation).collect();

        let is_left_out = |name: &str| include_str!("calls.txt").contains(&format!("\n- {name}: "));
        let is_group = |name: &str| operations.iter().any(|other| other.starts_with(&format!("{name} ")));
        let is_covered = |name: &&&str| called.contains(name) || is_left_out(name) || is_group(name);
        let missing: Vec<_> = operations.iter().filter(|name| !is_covered(name)).collect();
        assert!(operations.len() > 100 && missing.is_empty(), "add these to calls.txt: {missing:?}");
    }

    #[test]
    fn call_is_translated() {
        let words = ["/a", "1", "--ttl=1hr", "--if-different"].map(String::from);

        assert_eq!(format_rhai("put", &words), r#"etcd.put("/a", 1, #{ttl: "1hr", if_different: true})"#);
        assert_eq!(format_nushell("put", &words), r#"etcd put "/a" 1 --ttl 1hr --if-different | collect | ignore"#);
    }
}
