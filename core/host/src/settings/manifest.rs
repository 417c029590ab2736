//! The manifest of a static pod: its container that runs etcd, and the settings in `command`, `args` and `env` of that.

use std::ops::Range;

use super::command_line::{WordSource, list_flags};
use super::yaml::{YamlFile, YamlNode};
use super::{EtcdSettings, file_name, find_setting_name, variable_for_flag};
use crate::releases::SettingOrigin;
use crate::settings::files::text::{Definition, QUOTES, Splice, ValueSyntax, insert_lines, slice, widen_to_lines};

pub(crate) struct Manifest<'t> {
    text: &'t str,
    pub(crate) pod: YamlNode,
    /// The first one if none names etcd, because its image may run it.
    pub(crate) container: YamlNode,
}

/// An item of `command` or `args`.
struct ManifestWord<'m> {
    text: &'m str,
    span: Range<usize>,
    has_own_line: bool,
}

fn list_words(container: &YamlNode) -> Vec<ManifestWord<'_>> {
    let mut words = Vec::new();
    for list in ["command", "args"].into_iter().filter_map(|key| container.get(key)) {
        for item in list.items() {
            let text = item.text().unwrap_or_default();
            words.push(ManifestWord { text, span: item.span.clone(), has_own_line: list.is_block });
        }
    }
    words
}

fn names_etcd(container: &YamlNode) -> bool {
    list_words(container).iter().any(|word| file_name(word.text) == "etcd")
}

impl<'t> Manifest<'t> {
    /// # Errors
    /// Why the text is no valid pod.
    pub(crate) fn parse(text: &'t str) -> Result<Self, String> {
        let YamlFile { root: pod, error } = YamlFile::parse(text);
        if let Some(error) = error {
            return Err(error);
        }

        let containers = pod.get("spec").map(|spec| spec.get_items("containers")).unwrap_or_default();
        let container = containers.iter().find(|container| names_etcd(container)).or(containers.first());
        let container = container.ok_or("it has no containers")?.clone();
        Ok(Manifest { text, pod, container })
    }

    /// Returns the variables that have their values in the manifest.
    pub(crate) fn variables(&self) -> Vec<(String, String)> {
        let to_pair = |item: &YamlNode| Some((item.get_text("name")?.to_owned(), item.get_text("value")?.to_owned()));
        self.container.get_items("env").iter().filter_map(to_pair).collect()
    }

    /// Returns the command line, with `$(NAME)` expanded as the kubelet does.
    pub(crate) fn words(&self) -> Vec<String> {
        let mut words: Vec<_> = list_words(&self.container).iter().map(|word| word.text.to_owned()).collect();
        for (name, value) in self.variables().iter().rev() {
            for word in &mut words {
                *word = word.replace(&format!("$({name})"), value);
            }
        }
        words
    }

    /// Returns etcd's flags and variables, with the paths in the container.
    pub(crate) fn settings(&self) -> EtcdSettings {
        let words = self.words();
        let words: Vec<_> = words.iter().map(String::as_str).collect();
        let variables = self.variables();

        // The entry point of an image may be a script.
        if self.container.get_items("command").is_empty() {
            return EtcdSettings::new(&words, &variables).with_last_flags();
        }

        // The kubelet may know more variables than the manifest has.
        let mut settings = EtcdSettings::from_parts(&words, &variables, None);
        settings.has_exact_flags &= !words.iter().any(|word| word.contains("$("));
        settings.has_exact_variables &= !variables.iter().any(|(_, value)| value.contains("$("));
        settings.mistake.take_if(|_| words.iter().any(|word| word.starts_with("$(")));
        settings
    }

    pub(crate) fn list_definitions(&self) -> Vec<Definition> {
        let mut definitions = self.list_flags();
        let Some(list) = self.container.get("env") else { return definitions };

        for item in list.items() {
            let Some(name) = item.get_text("name").and_then(find_setting_name) else { continue };
            let value = item.get("value").filter(|value| value.text().is_some()).map(|value| value.span.clone());
            let removal = (list.is_block && value.is_some()).then(|| widen_to_lines(self.text, item.span.clone()));
            let syntax = ValueSyntax::Scalar { prefix: String::new(), quote: None };
            definitions.push(Definition { value, removal, syntax, ..Definition::new(name, SettingOrigin::Variable) });
        }
        definitions
    }

    fn list_flags(&self) -> Vec<Definition> {
        let words = list_words(&self.container);
        let texts: Vec<_> = words.iter().map(|word| word.text).collect();

        let mut definitions = Vec::new();
        for flag in list_flags(&texts, WordSource::Exact) {
            let mut definition = Definition::new(flag.name.to_owned(), SettingOrigin::Flag);
            let (Some(first), Some(last)) = (words.get(flag.words.start), words.get(flag.words.end - 1)) else {
                continue;
            };

            if first.has_own_line && last.has_own_line {
                let whole = first.span.start..last.span.end;
                definition.removal = Some(widen_to_lines(self.text, whole.clone()));

                if flag.words.len() == 2 && flag.value.is_some() {
                    definition.value = Some(last.span.clone());
                    definition.syntax = ValueSyntax::Scalar { prefix: String::new(), quote: None };
                } else {
                    let quote = slice(self.text, whole.clone()).chars().next().filter(|first| QUOTES.contains(first));
                    definition.value = Some(whole);
                    definition.syntax = ValueSyntax::Scalar { prefix: format!("--{}=", flag.name), quote };
                }
            }
            definitions.push(definition);
        }
        definitions
    }

    /// Adds a setting below another one of its origin, which has these lines.
    pub(crate) fn add_setting(
        &self,
        below: Range<usize>,
        origin: SettingOrigin,
        name: &str,
        value: &str,
    ) -> Result<Splice, String> {
        let line = slice(self.text, below.clone());
        let after_dash = line.trim_start().strip_prefix('-').unwrap_or(line).trim_start_matches(' ');
        let dash = slice(line, 0..line.len() - after_dash.len());

        let format_value = |prefix| ValueSyntax::Scalar { prefix, quote: None }.format_value(value);
        let lines = if origin == SettingOrigin::Flag {
            format!("{dash}{}", format_value(format!("--{name}="))?)
        } else {
            let margin = " ".repeat(dash.len());
            format!("{dash}name: {}\n{margin}value: {}", variable_for_flag(name), format_value(String::new())?)
        };
        Ok(insert_lines(self.text, below.end, &lines))
    }
}
