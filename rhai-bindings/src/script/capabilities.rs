//! The capabilities of a script. Each call checks its own. The first change also checks those of all other calls,
//! so that a script does not stop halfway for lack of one.

use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};

use etcdsh_core::error::{ErrorInfo, Result, SendState};
use etcdsh_core::event::OperationEvent;
use etcdsh_core::spec::Capability;
use itertools::Itertools;

use crate::script::check::{keep_all_code, lint_script};
use crate::script::engine::Interpreter;
use crate::script::script_io::WEBHOOK;
use crate::script::session::ScriptSession;
use crate::script::webhook::WebhookUrl;

/// Capabilities of a script.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GrantedCapabilities {
    capabilities: Vec<Capability>,
    /// Allowed URLs for webhooks; without a list, all are allowed.
    webhooks: Option<Vec<WebhookUrl>>,
}

/// What a call needs.
#[derive(Debug, Clone, Copy)]
pub enum NeededAccess<'n> {
    Capability(Capability),
    /// A webhook, whose URL the checker may not know.
    Webhook(Option<&'n WebhookUrl>),
}

impl GrantedCapabilities {
    /// All capabilities and webhook URLs, for interactive use.
    pub fn all() -> Self {
        GrantedCapabilities { capabilities: Capability::ALL.to_vec(), webhooks: None }
    }

    /// Reading, and the listed capabilities.
    pub fn read_only_and(more: &[Capability]) -> Self {
        GrantedCapabilities { capabilities: [&[Capability::Read], more].concat(), webhooks: Some(Vec::new()) }
    }

    #[must_use]
    pub fn without(mut self, withheld: &[Capability]) -> Self {
        self.capabilities.retain(|capability| !withheld.contains(capability));
        self
    }

    /// Allows webhooks to these URLs only.
    #[must_use]
    pub fn with_webhooks(self, addresses: Vec<WebhookUrl>) -> Self {
        GrantedCapabilities { webhooks: Some(addresses), ..self }
    }

    /// Reports whether a capability is granted.
    pub fn contains(&self, capability: Capability) -> bool {
        self.capabilities.contains(&capability)
    }

    /// Returns what a call lacks, as the word for `--allow`.
    pub fn find_missing(&self, needed: NeededAccess<'_>) -> Option<String> {
        match needed {
            NeededAccess::Capability(capability) => (!self.contains(capability)).then(|| capability.to_string()),
            NeededAccess::Webhook(None) => self.webhooks.as_ref()?.is_empty().then(|| format!("{WEBHOOK}=HOST")),
            NeededAccess::Webhook(Some(url)) => {
                let is_allowed = self.webhooks.as_ref()?.iter().any(|address| address.covers(url));
                (!is_allowed).then(|| format!("{WEBHOOK}={url}"))
            }
        }
    }

    /// Says how to grant the missing capabilities.
    pub fn suggest_allowing<'w>(&self, missing: impl IntoIterator<Item = &'w str>) -> String {
        let addition = if *self == Self::read_only_and(&[]) { "" } else { " as well" };
        format!("run the script with --allow {}{addition}", missing.into_iter().unique().join(","))
    }
}

/// A call that lacks a capability.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MissingCapability {
    pub function: String,
    /// The word for `--allow`.
    pub word: String,
    /// True if a run may not reach the call, as under `if` or in `catch`.
    pub is_conditional: bool,
}

impl MissingCapability {
    pub fn describe(&self) -> String {
        format!("this script is not allowed to use {}, which needs the capability {}", self.function, self.word)
    }
}

/// The script that a session runs, and what the checker finds missing in it.
pub struct CheckedScript {
    source: String,
    text: String,
    /// Each with its file and line.
    missing: OnceLock<Vec<(MissingCapability, String)>>,
    has_warned: OnceLock<()>,
}

impl CheckedScript {
    pub fn new(source: &str, text: &str) -> Self {
        let [source, text] = [source, text].map(str::to_owned);
        CheckedScript { source, text, missing: OnceLock::new(), has_warned: OnceLock::new() }
    }
}

impl ScriptSession {
    /// Checks that the script may make a call, and before a change, that it may make all the others too.
    ///
    /// # Errors
    /// A capability is missing.
    pub fn check_allowed(self: &Arc<Self>, needed: NeededAccess<'_>, function: &str) -> Result<()> {
        let granted = &self.setup.capabilities;
        let list_words = || self.list_missing().iter().map(|(missing, _)| missing.word.as_str());

        if let Some(word) = granted.find_missing(needed) {
            let help = granted.suggest_allowing([word.as_str()].into_iter().chain(list_words()));
            let missing = MissingCapability { function: function.to_owned(), word, is_conditional: false };
            return Err(NotAllowed { problem: missing.describe(), help }.into());
        }

        // A dry run needs no capability for the changes that it skips.
        if matches!(needed, NeededAccess::Capability(Capability::Read | Capability::Env)) || self.is_dry_run() {
            return Ok(());
        }

        let certain = self.list_missing().iter().filter(|(missing, _)| !missing.is_conditional);
        let mut certain = certain.unique_by(|(missing, _)| &missing.word).peekable();
        if certain.peek().is_some() {
            let calls =
                certain.map(|(missing, place)| format!("{} at {place} needs {}", missing.function, missing.word));
            let problem = format!("this script would stop halfway, so it makes no change: {}", calls.format(", "));
            return Err(NotAllowed { problem, help: granted.suggest_allowing(list_words()) }.into());
        }

        self.warn_of_conditional_calls();
        Ok(())
    }

    fn warn_of_conditional_calls(self: &Arc<Self>) {
        if self.script.get().is_none_or(|script| script.has_warned.set(()).is_err()) {
            return;
        }

        for (missing, place) in self.list_missing().iter().unique_by(|(missing, _)| &missing.word) {
            let MissingCapability { function, word, .. } = missing;
            let message = format!("the script fails if it reaches {function} at {place}, which needs --allow {word}");
            (self.setup.events)(&OperationEvent::Warning { message });
        }
    }

    /// Says at the end of a dry run which capabilities the real run lacks.
    pub fn describe_missing(self: &Arc<Self>) -> Option<String> {
        let words = self.list_missing().iter().map(|(missing, _)| missing.word.as_str());
        let advice = self.setup.capabilities.suggest_allowing(words);
        (!self.list_missing().is_empty()).then(|| format!("dry run: to make the changes, {advice}"))
    }

    /// Notes a call that a dry run has reached and skipped.
    pub(super) fn note_skipped(&self, needed: Capability) {
        if !self.setup.capabilities.contains(needed) {
            self.has_skipped_forbidden.store(true, Ordering::Relaxed);
        }
        if needed == Capability::Exec {
            self.dry_run.outputs.note_skipped_program();
        }
    }

    /// Returns whether the command line of a dry run is meant for the real run, and would be refused there. A dry run
    /// has no use for the capabilities of changes, so one of them shows that.
    pub fn is_real_run_refused(self: &Arc<Self>) -> bool {
        use Capability::{Auth, Certificates, Files, Maintain, Membership, Repair, Write};
        let of_changes = [Maintain, Write, Repair, Membership, Auth, Certificates, Files];

        of_changes.into_iter().any(|capability| self.setup.capabilities.contains(capability))
            && (self.has_skipped_forbidden.load(Ordering::Relaxed)
                || self.list_missing().iter().any(|(missing, _)| !missing.is_conditional))
    }

    /// Runs the checker, once. A script that only reads never needs it.
    fn list_missing(self: &Arc<Self>) -> &[(MissingCapability, String)] {
        let Some(script) = self.script.get() else { return &[] };
        if self.setup.capabilities == GrantedCapabilities::all() {
            return &[];
        }

        script.missing.get_or_init(|| {
            let checker = Interpreter::with_setup(Arc::clone(self), keep_all_code);
            let findings = lint_script(&checker, &script.source, &script.text).into_iter();
            findings
                .filter_map(|found| Some((found.missing?, format!("{}:{}", found.source, found.pos.line()?))))
                .collect()
        })
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("{problem}")]
#[info(code = "not_allowed", sent = SendState::Never)]
#[help("{help}")]
struct NotAllowed {
    problem: String,
    help: String,
}
