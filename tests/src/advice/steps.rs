//! Reads the steps in a printed advice. Of several ways, the operator takes the first.

use etcdsh_core::message::{MessagePart, split_message};

/// The words with which another way begins.
const ALTERNATIVES: [&str; 6] = [". Otherwise", ". Only if", ". To go on", ". If ", "` or `", "; unless "];

/// A shell line, and the machines on which it runs.
pub(super) struct AdviceStep {
    pub(super) machines: Vec<usize>,
    pub(super) line: String,
}

impl AdviceStep {
    pub(super) fn writes_profile(&self) -> bool {
        self.line.starts_with("etcdsh profile init")
    }
}

/// Finds the next step of a screen, or the help of an error.
pub(super) fn find_next(screen: &str) -> Option<String> {
    let labels = ["Next: ", "= help: ", "Remedy: "];
    let (_, rest) = labels.into_iter().find_map(|label| screen.split_once(label))?;

    let mut lines = rest.lines();
    let first = lines.next()?;
    let further = lines.take_while(|line| line.starts_with("  ")).map(str::trim_start);
    Some([first].into_iter().chain(further).collect::<Vec<_>>().join(" "))
}

pub(super) fn parse_steps(advice: &str) -> Vec<AdviceStep> {
    let ends = ALTERNATIVES.iter().filter_map(|words| Some(advice.find(words)? + usize::from(words.starts_with('`'))));
    let parts = split_message(advice.split_at(ends.min().unwrap_or(advice.len())).0);

    let mut machines = vec![1];
    let mut steps = Vec::new();
    let mut before = "";
    for (at, part) in parts.iter().enumerate() {
        match *part {
            MessagePart::Prose(prose) => {
                for clause in prose.split("; ") {
                    machines = find_machines(clause).unwrap_or(machines);
                    steps.extend(list_removals(clause).map(|line| AdviceStep { machines: machines.clone(), line }));
                }
                before = prose;
            }
            MessagePart::Code(code) if code.starts_with("etcdsh ") => {
                let is_change = !["doctor", "health"].iter().any(|check| code.contains(check));
                if is_change && ["run ", "then ", "with ", ": "].iter().any(|word| before.ends_with(word)) {
                    steps.push(AdviceStep { machines: vec![1], line: code.to_owned() });
                }
            }
            MessagePart::Code(code) if before.ends_with("run ") => {
                steps.push(AdviceStep { machines: machines.clone(), line: code.to_owned() });
            }
            MessagePart::Code(code) if ["set ", "and ", ", "].iter().any(|word| before.ends_with(word)) => {
                let file = parts[at..].iter().find_map(|later| match later {
                    MessagePart::Prose(prose) => find_path(prose),
                    MessagePart::Code(_) => None,
                });
                let line = file.map(|file| format!("write_line {file} '{code}'"));
                steps.extend(line.map(|line| AdviceStep { machines: machines.clone(), line }));
            }
            MessagePart::Code(_) => {}
        }
    }
    steps
}

/// Reads words such as "on node1 and node3,".
fn find_machines(clause: &str) -> Option<Vec<usize>> {
    if clause.contains("on all members") {
        return Some(vec![1, 2, 3]);
    }

    let (_, names) = clause.split_at(format!(" {clause}").rfind(" on node")? + "on ".len());
    let names = names.split([' ', ',']).filter(|word| !["", "and"].contains(word));
    let numbers = names.map_while(|name| name.strip_prefix("node")?.chars().last()?.to_digit(10));
    Some(numbers.map(|number| number as usize).collect())
}

/// Reads words such as "remove --enable-v2 from /etc/etcd.env".
fn list_removals(clause: &str) -> impl Iterator<Item = String> {
    clause.split("remove ").skip(1).filter_map(|rest| {
        let (name, place) = rest.split_once(" from ").filter(|(name, _)| !name.contains(' '))?;
        Some(format!("remove_line {} {name}", find_path(place)?))
    })
}

fn find_path(prose: &str) -> Option<&str> {
    prose.split(' ').find(|word| word.starts_with('/')).map(|path| path.trim_end_matches([',', ';', '.']))
}
