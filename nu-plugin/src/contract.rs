//! Rules that every command follows. Nushell has similar rules for its built-in commands.

use std::collections::HashSet;

use etcdsh_core::args::Param;
use etcdsh_core::catalogue::CATALOGUE;
use etcdsh_core::operation::CatalogueEntry;
use nu_plugin::{Plugin, PluginCommand};
use nu_protocol::{Category, Signature, Type};

use crate::EtcdPlugin;
use crate::signature::command_params;

type Command = Box<dyn PluginCommand<Plugin = EtcdPlugin>>;

fn commands() -> Vec<Command> {
    EtcdPlugin::new(CATALOGUE, crate::wire::NushellVersion::new("0.118.0")).commands()
}

fn is_sentence(text: &str) -> bool {
    let starts = text.starts_with(|c: char| c.is_uppercase());
    starts && text.ends_with(['.', '?']) && text.trim() == text
}

#[test]
fn every_operation_has_one_command() {
    let names: Vec<_> = commands().iter().map(|command| command.name().to_owned()).collect();
    let distinct: HashSet<_> = names.iter().collect();
    assert_eq!(distinct.len(), names.len(), "{names:?}");
    for entry in CATALOGUE {
        assert!(names.contains(&format!("etcd {}", entry.spec.name)), "{}", entry.spec.name);
    }
}

#[test]
fn every_command_prefix_is_a_command() {
    let names: HashSet<_> = commands().iter().map(|command| command.name().to_owned()).collect();
    for name in &names {
        for (end, _) in name.match_indices(' ') {
            assert!(names.contains(&name[..end]), "{name}");
        }
    }
}

#[test]
fn descriptions_are_sentences() {
    for command in commands() {
        let Signature { required_positional, optional_positional, named, .. } = command.signature();
        assert!(is_sentence(command.description()), "{}: {}", command.name(), command.description());
        let positional = required_positional.into_iter().chain(optional_positional);
        let arguments = positional.map(|a| (a.name, a.desc)).chain(named.into_iter().map(|f| (f.long, f.desc)));
        for (argument, text) in arguments.filter(|(argument, _)| argument != "help") {
            assert!(is_sentence(&text), "{} {argument}: {text:?}", command.name());
        }
    }
}

#[test]
fn search_terms_do_not_repeat_the_name() {
    for command in commands() {
        for term in command.search_terms() {
            assert!(!command.name().contains(term), "{}: {term}", command.name());
        }
    }
}

#[test]
fn types_and_categories_are_declared() {
    for command in commands() {
        let signature = command.signature();
        assert_eq!(signature.category, Category::Custom("etcd".to_owned()));
        let [(Type::Nothing | Type::Any, output), ..] = signature.input_output_types.as_slice() else {
            panic!("{}: {:?}", command.name(), signature.input_output_types);
        };
        // A block can return anything.
        assert!(*output != Type::Any || command.name() == "etcd with", "{}", command.name());
    }
}

#[test]
fn flags_are_kebab_case_and_distinct() {
    for command in commands() {
        let flags: Vec<_> = command.signature().named.into_iter().map(|flag| flag.long).collect();
        let distinct: HashSet<_> = flags.iter().collect();
        assert_eq!(distinct.len(), flags.len(), "{}: {flags:?}", command.name());
        for flag in &flags {
            let kebab = flag.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-');
            assert!(kebab && !flag.starts_with('-') && !flag.ends_with('-'), "{}: {flag}", command.name());
        }
    }
}

#[test]
fn connection_flags_are_the_same_everywhere() {
    let with_profile = |command: &Command| command.signature().named.iter().any(|flag| flag.long == "profile");
    let mut described = HashSet::new();
    let mut multi_cluster = HashSet::new();
    for command in commands().iter().filter(|command| with_profile(command)) {
        let flags = command.signature().named;
        let settings =
            flags.iter().skip_while(|flag| flag.long != "profile").map(|flag| (flag.long.clone(), flag.desc.clone()));
        let (many, one): (Vec<_>, Vec<_>) = settings.partition(|(name, _)| ["profiles", "label"].contains(&&**name));
        described.insert(one);
        multi_cluster.extend((!many.is_empty()).then_some(many));
    }
    assert_eq!((described.len(), multi_cluster.len()), (1, 1));
}

#[test]
fn examples_have_valid_and_required_parameters() {
    let is_in_all_examples = |entry: &CatalogueEntry, param: &Param| {
        entry.spec.examples.iter().all(|example| example.args.iter().any(|(name, _)| *name == param.name))
    };
    for entry in CATALOGUE {
        assert!(!entry.spec.examples.is_empty(), "{} has no example", entry.spec.name);
        for (name, _) in entry.spec.examples.iter().flat_map(|example| example.args) {
            assert!(command_params(entry).any(|param| param.name == *name), "{}: {name}", entry.spec.name);
        }
        for param in command_params(entry).filter(|param| param.required) {
            assert!(is_in_all_examples(entry, param), "{}: an example lacks {}", entry.spec.name, param.name);
        }
    }
}

#[test]
fn the_help_names_every_column() {
    let commands = commands();
    let root = commands.iter().find(|command| command.name() == "etcd").unwrap();

    for (entry, command) in CATALOGUE.iter().map(|entry| (entry, crate::command::OperationCommand::new(entry))) {
        let own = command.extra_description();
        let help = if own.contains("`help etcd` describes") { root.extra_description() } else { own };

        for column in entry.shape.columns() {
            let line = help.lines().find(|line| line.trim().starts_with(column.name));
            let line = line.unwrap_or_else(|| panic!("{}: {}", command.name(), column.name));
            assert!(is_sentence(column.doc.trim()), "{}: {line}", command.name());
        }
    }
}
