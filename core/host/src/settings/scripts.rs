//! Reads the scripts that start an etcd. They are searched for words, and never edited.

use etcdsh_base::caller::CallerContext;
use etcdsh_base::error::Result;

use super::split_script;
use crate::machine::HostMachine;

/// Appends those of `paths` that are scripts to the text of a command. Then it appends the files that are read with `.`
/// or `source`, except for `env_files`, which have a parser.
pub(crate) async fn append_scripts(
    ctx: &CallerContext<'_>,
    machine: &HostMachine,
    mut text: String,
    paths: &[&str],
    env_files: &[&str],
) -> Result<String> {
    for path in paths {
        let head = machine.read_head(ctx, path).await?;
        if head.starts_with("#!") || path.ends_with(".sh") {
            text = format!("{text}\n{head}");
        }
    }

    let mut sourced = String::new();
    for pair in split_words(&text).windows(2) {
        if let ["." | "source", path] = *pair
            && path.starts_with('/')
            && !env_files.contains(&path)
        {
            sourced = format!("{sourced}\n{}", machine.read_head(ctx, path).await?);
        }
    }
    Ok(text + &sourced)
}

/// Returns the words of a script without the quotes and operators around them.
pub(crate) fn split_words(script: &str) -> Vec<&str> {
    let words = split_script(script).into_iter().map(|word| word.trim_matches(['"', '\'', '(', ';']));
    words.filter(|word| *word != "\\").collect()
}
