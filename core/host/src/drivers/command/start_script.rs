//! Finds the usual mistakes in a start script. A script can do anything, so only the settings of its process show the
//! others.

use etcdsh_client::profile::MemberCommands;
use itertools::Itertools;

use crate::settings::scripts::split_words;
use crate::settings::{
    CONFIG_FILE, START_FLAGS, etcd_command, file_name, find_fixed_variable, find_flag, is_container_engine,
    split_script, variable_for_flag,
};

/// Programs that start another one without the variables of their caller.
const LAUNCHERS: [&str; 6] = ["sudo", "ssh", "systemctl", "supervisorctl", "sv", "rc-service"];

/// Returns why the start settings would not reach etcd.
pub(super) fn find_script_problem(script: &str, commands: &MemberCommands) -> Option<String> {
    if commands.config_file.is_some() {
        return None;
    }

    let words = split_words(script);
    let knows_settings = has_variable(script, "initial-cluster");
    if find_flag(&words, CONFIG_FILE).is_some() && !knows_settings {
        return Some("etcd is started with --config-file, which makes it ignore environment variables".to_owned());
    }

    let launcher = find_launcher(script);
    let drops_variables =
        commands.env_file.is_some() || launcher.is_some() || words.contains(&"unset") || script.contains("env -u");
    for flag in START_FLAGS {
        let variable = variable_for_flag(flag);
        let value = find_flag(etcd_command(&words), flag);

        // The member keeps its name and URLs.
        let may_be_fixed = |value: &str| !flag.starts_with("initial-cluster") || value == "existing";
        if let Some(value) = &value
            && has_own_flag(script, flag)
            && !may_be_fixed(value)
        {
            return Some(format!("etcd is started with --{flag}={value}"));
        }
        if value.is_some() && has_variable(script, flag) && !drops_variables {
            return Some(format!(
                "etcd is started with --{flag} while {variable} is set, and rejects this combination"
            ));
        }

        let is_read = [format!("${variable}"), format!("${{{variable}")].iter().any(|start| has_word(script, start));
        if let Some(value) = find_fixed_variable(&words, &variable)
            && !is_read
            && !may_be_fixed(value)
        {
            return Some(format!("the script itself sets {variable}={value}"));
        }
    }

    let passes_settings = knows_settings || commands.env_file.is_some() || commands.start.has_field("start");
    if passes_settings { None } else { launcher }
}

/// Finds the name of another member that a script gives to etcd. A script that has several names may choose among them.
pub(super) fn find_other_name<'n>(script: &str, member: &str, names: &'n [String]) -> Option<&'n String> {
    let words = split_words(script);
    let given: Vec<String> = (0..words.len()).filter_map(|at| find_name_at(&words, at)).collect();

    let only = given.iter().all_equal_value().ok()?;
    names.iter().find(|name| *name != member && *name == only)
}

/// Returns the member name that a flag or a variable sets at this position of a script.
fn find_name_at(words: &[&str], at: usize) -> Option<String> {
    let pair = words.get(at..words.len().min(at + 2))?;
    let value = match find_flag(pair, "name") {
        Some(value) => value,
        None => pair.first()?.strip_prefix("ETCD_NAME=")?.to_owned(),
    };

    let name = value.trim_matches(['"', '\'']);
    if name.is_empty() { None } else { Some(name.to_owned()) }
}

/// Describes the program in a script that does not pass on environment variables, if any.
pub(super) fn find_launcher(script: &str) -> Option<String> {
    let launcher = split_words(script).windows(2).find_map(|pair| match *pair {
        [_, next] if next == "-E" || next.starts_with("--preserve-env") => None,
        ["env", "-i" | "-"] => Some("env -i"),
        [program, _] if is_container_engine(program) || LAUNCHERS.contains(&file_name(program)) => Some(program),
        _ => None,
    });
    launcher.map(|program| format!("etcd is started through {program}, which does not pass on environment variables"))
}

/// Returns whether a script has a flag and does not know its variable, which must not be set then.
pub(super) fn has_own_flag(script: &str, flag: &str) -> bool {
    find_flag(etcd_command(&split_words(script)), flag).is_some() && !has_variable(script, flag)
}

fn has_variable(script: &str, flag: &str) -> bool {
    has_word(script, &variable_for_flag(flag))
}

/// Returns whether a script has this text at the end of a name.
fn has_word(script: &str, text: &str) -> bool {
    let is_name = |letter: char| letter.is_ascii_alphanumeric() || letter == '_';
    split_script(script).iter().any(|word| word.split(text).skip(1).any(|rest| !rest.starts_with(is_name)))
}

#[cfg(test)]
mod tests {
    use etcdsh_client::profile::{CommandLine, JoinMethod};
    use rstest::rstest;

    use super::*;

    #[rstest]
    #[case("exec etcd --name $1 --initial-advertise-peer-urls http://a:1 --initial-cluster-token t", None)]
    #[case("# no --initial-cluster\nexec etcd --initial-cluster-state existing", None)]
    #[case("export ETCD_INITIAL_CLUSTER_STATE=${ETCD_INITIAL_CLUSTER_STATE:-new}\netcd &", None)]
    #[case("all=$ETCD_INITIAL_CLUSTER; unset ETCD_INITIAL_CLUSTER\netcd --initial-cluster $all", None)]
    #[case("docker run --name etcd -e ETCD_INITIAL_CLUSTER -e ETCD_INITIAL_CLUSTER_STATE image", None)]
    #[case("sudo -E -u etcd etcd", None)]
    #[case("etcd \\\n --initial-cluster \\\n a=http://a:1", Some("--initial-cluster=a=http://a:1"))]
    #[case("etcd \"--initial-cluster-state=new\"", Some("--initial-cluster-state=new"))]
    #[case("etcd --initial-cluster \"$ETCD_INITIAL_CLUSTER\"", Some("while ETCD_INITIAL_CLUSTER is set"))]
    #[case("export ETCD_INITIAL_CLUSTER_STATE=new\netcd", Some("ETCD_INITIAL_CLUSTER_STATE=new"))]
    #[case("ETCD_INITIAL_CLUSTER=a=b\necho $ETCD_INITIAL_CLUSTER_STATE", Some("ETCD_INITIAL_CLUSTER=a=b"))]
    #[case("etcd --config-file /etc/etcd.yml", Some("--config-file"))]
    #[case("sudo -u etcd etcd", Some("sudo"))]
    #[case("env -i etcd", Some("env -i"))]
    #[case("/usr/bin/docker start etcd", Some("docker"))]
    fn usual_mistakes_of_a_script_are_found(#[case] script: &str, #[case] expected: Option<&str>) {
        let command = CommandLine::parse("start", "/bin/member", &[], "member").unwrap();
        let commands = MemberCommands {
            start: command.clone(),
            stop: command,
            state: None,
            log: None,
            join: JoinMethod::Settings,
            env_file: None,
            config_file: None,
        };
        match (find_script_problem(script, &commands), expected) {
            (Some(problem), Some(expected)) => assert!(problem.contains(expected), "{problem}"),
            (problem, _) => assert_eq!(problem.as_deref(), expected),
        }
    }

    #[rstest]
    #[case("exec etcd --name b --data-dir /d", Some("b"))]
    #[case("etcd \\\n --name='b'", Some("b"))]
    #[case("export ETCD_NAME=\"b\"\netcd", Some("b"))]
    #[case("etcd --name a", None)]
    #[case("ETCD_NAME=b\netcd --name $1", None)]
    #[case("case $1 in b) etcd --name b;; a) etcd --name a;; esac", None)]
    #[case("start-stop-daemon --name etcd --start", None)]
    #[case("# etcd --name b\netcd", None)]
    fn name_of_another_member_is_found(#[case] script: &str, #[case] expected: Option<&str>) {
        let names = ["a", "b"].map(str::to_owned);
        assert_eq!(find_other_name(script, "a", &names).map(String::as_str), expected);
    }
}
