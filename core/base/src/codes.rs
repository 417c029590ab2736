//! The codes of all errors, refusals and findings, each declared once, in the file of its subject. The error reference,
//! `docs CODE`, completion and the script checker read these declarations.
//!
//! A declaration creates two constants. A finding is built from the declaration, such as [`ErrorCode::NO_QUORUM`].
//! Errors, rows and stored files carry only its word, which is compared with [`NO_QUORUM`].

mod commands;
mod subset;

mod access;
mod backups;
mod calls;
mod certificates;
mod changes;
mod connections;
mod data_dirs;
mod etcd_bugs;
mod health;
mod hosts;
mod keys;
mod maintenance;
mod membership;
mod object_storage;
mod recovery;
mod sandboxes;
mod script_checks;
mod scripts;
mod snapshots;
mod versions;

use itertools::Itertools;

pub use access::words::*;
pub use backups::words::*;
pub use calls::words::*;
pub use certificates::words::*;
pub use changes::words::*;
pub use connections::words::*;
pub use data_dirs::words::*;
pub use etcd_bugs::words::*;
pub use health::words::*;
pub use hosts::words::*;
pub use keys::words::*;
pub use maintenance::words::*;
pub use membership::words::*;
pub use object_storage::words::*;
pub use recovery::words::*;
pub use sandboxes::words::*;
pub use script_checks::words::*;
pub use scripts::words::*;
pub use snapshots::words::*;
pub use versions::words::*;

/// All subjects, in the order of the error reference.
pub static SUBJECTS: &[CodeSubject] = &[
    calls::SUBJECT,
    connections::SUBJECT,
    certificates::SUBJECT,
    access::SUBJECT,
    keys::SUBJECT,
    changes::SUBJECT,
    membership::SUBJECT,
    hosts::SUBJECT,
    recovery::SUBJECT,
    health::SUBJECT,
    maintenance::SUBJECT,
    backups::SUBJECT,
    object_storage::SUBJECT,
    snapshots::SUBJECT,
    data_dirs::SUBJECT,
    versions::SUBJECT,
    etcd_bugs::SUBJECT,
    sandboxes::SUBJECT,
    scripts::SUBJECT,
    script_checks::SUBJECT,
];

#[derive(Debug)]
pub struct CodeSubject {
    pub title: &'static str,
    pub codes: &'static [ErrorCode],
}

/// The declaration of a code. Its texts hold for every use of the code; an error has its own message and help.
#[derive(Debug, Clone, Copy)]
pub struct ErrorCode {
    pub word: &'static str,
    pub meaning: &'static str,
    pub remedy: &'static str,
    allow: Override,
}

/// The groups of commands on which `--allow` overrides a code.
#[derive(Debug, Clone, Copy)]
enum Override {
    Never,
    Offered(&'static [CommandGroup]),
    /// The override risks an outage that the remedy avoids, so a refusal does not suggest it.
    Discouraged(&'static [CommandGroup]),
}

type CommandGroup = &'static [&'static str];

impl ErrorCode {
    pub fn all() -> impl Iterator<Item = &'static ErrorCode> {
        SUBJECTS.iter().flat_map(|subject| subject.codes)
    }

    pub fn find(word: &str) -> Option<&'static ErrorCode> {
        Self::all().find(|code| code.word == word)
    }

    /// Returns the commands on which `--allow` overrides this code, sorted.
    pub fn overriding_commands(&self) -> Vec<&'static str> {
        let (Override::Offered(groups) | Override::Discouraged(groups)) = self.allow else { return Vec::new() };

        let mut names = groups.concat();
        names.push(commands::RESUME);
        names.sort_unstable();
        names.dedup();
        names
    }

    pub fn is_overridable_on(&self, command: &str) -> bool {
        self.overriding_commands().contains(&command)
    }

    /// Returns true if a refusal of this command may suggest the override.
    pub fn is_override_offered_on(&self, command: &str) -> bool {
        matches!(self.allow, Override::Offered(_)) && self.is_overridable_on(command)
    }

    /// Returns the meaning, the remedy and any override, as paragraphs of Markdown.
    pub fn explanation(&self) -> String {
        let ErrorCode { word, meaning, remedy, allow } = self;
        let text = format!("{meaning}\n\nWhat to do: {remedy}");

        let names = self.overriding_commands();
        let places = if commands::CHANGES.iter().all(|change| names.contains(change)) {
            "every planned change".to_owned()
        } else {
            names.iter().map(|name| format!("`{name}`")).join(", ")
        };

        match allow {
            Override::Never => text,
            Override::Offered(_) => format!("{text}\n\nOverride: `--allow {word}`, on {places}."),
            Override::Discouraged(_) => {
                format!("{text}\n\nAvoid the override, which can cause an outage. It is accepted on {places}.")
            }
        }
    }
}

/// Returns true if help and completion offer this word for a parameter of a command. `allow` accepts more codes than
/// have an effect on the command, because released scripts may pass them.
pub fn is_word_offered(command: &str, param: &str, word: &str) -> bool {
    param != "allow" || ErrorCode::find(word).is_some_and(|code| code.is_overridable_on(command))
}

/// Declares the title and the codes of a subject.
macro_rules! declare_codes {
    (
        $title:literal;
        $($name:ident = $word:literal { meaning: $meaning:literal, remedy: $remedy:literal, $(allow: $allow:expr,)? })*
    ) => {
        pub(super) const SUBJECT: super::CodeSubject =
            super::CodeSubject { title: $title, codes: &[$(super::ErrorCode::$name),*] };

        impl super::ErrorCode {
            $(
                #[doc = $meaning]
                pub const $name: Self =
                    Self { word: $word, meaning: $meaning, remedy: $remedy, allow: declare_codes!(@allow $($allow)?) };
            )*
        }

        pub(super) mod words {
            $(
                #[doc = $meaning]
                pub const $name: &str = $word;
            )*
        }
    };
    (@allow) => { super::Override::Never };
    (@allow $allow:expr) => { $allow };
}
use declare_codes;
