//! The runbook scripts, as the table of their README lists them.

use itertools::Itertools;

const README: &str = include_str!("../../../../scripts/README.md");

pub(super) struct Runbook {
    /// The name of its files, without their extension.
    pub(super) name: &'static str,
    pub(super) procedure: &'static str,
    commands: Vec<&'static str>,
}

impl Runbook {
    pub(super) fn list() -> impl Iterator<Item = Runbook> {
        README.lines().filter_map(|line| {
            let mut cells =
                line.strip_prefix("| ")?.strip_suffix(" |")?.split(" | ").map(|cell| cell.trim_matches(['|', ' ']));
            let procedure = cells.next()?;
            let commands = cells.filter(|cell| !cell.is_empty()).map(|cell| cell.trim_matches('`')).collect_vec();

            let (_, file) = commands.last()?.split_once("scripts/")?;
            Some(Runbook { name: file.split_once('.')?.0, procedure, commands })
        })
    }

    /// Returns its help in Markdown.
    pub(super) fn describe(&self) -> String {
        let commands = self.commands.join("\n").replace("\\|", "|");
        format!(
            "# The runbook {}\n\n{}.\n\n```sh\n{commands}\n```\n\nThe packages have the scripts in /usr/share/etcdsh. With `--help`, \
             a script says when to use it.",
            self.name, self.procedure
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_script_is_listed() {
        let files = std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../scripts")).unwrap();
        let names = files.map(|file| file.unwrap().file_name().into_string().unwrap());
        let scripts = names.filter_map(|name| Some(name.strip_suffix(".rhai")?.to_owned()));

        assert_eq!(Runbook::list().map(|runbook| runbook.name).sorted().collect_vec(), scripts.sorted().collect_vec());
    }
}
