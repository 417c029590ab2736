//! The syntax in which commands are shown in core's messages. It matches the syntax that the user typed.

use etcdsh_core::args::Kind;
use etcdsh_core::report::Column;
use etcdsh_core::value::Value;

use crate::render::cli_syntax;
use crate::render::rhai_syntax;

/// Language of the commands in texts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CommandLanguage {
    /// Calls in Rhai: `etcd.member_replace("infra2")`.
    Rhai,
    /// Command lines of a shell: `etcdsh member replace infra2`.
    Cli,
}

impl CommandLanguage {
    /// Returns a text of core with its commands in this language.
    pub fn translate(self, text: &str) -> String {
        match self {
            CommandLanguage::Rhai => rhai_syntax::translate_text(text),
            CommandLanguage::Cli => cli_syntax::translate_text(text),
        }
    }

    /// Returns a value with its messages in this language.
    pub fn translate_value(self, value: Value) -> Value {
        value.map_messages(&|text| self.translate(text))
    }
}

/// Reports whether rows may have messages. Most long streams have none, and need no translation.
pub fn has_messages(columns: &[Column]) -> bool {
    columns.iter().any(|column| match column.kind {
        Kind::Message | Kind::List(Kind::Message) => true,
        Kind::Record(inner) | Kind::List(&Kind::Record(inner)) => has_messages(inner),
        _ => false,
    })
}
