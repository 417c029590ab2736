//! `confirm = true` in a profile: a destructive change shows its plan, and asks for the name of the profile.

use std::cell::Cell;

use etcdsh_base::error::{ErrorInfo, Result, SendState};
use etcdsh_base::screen::ResultScreen;

/// The switch that confirms a change in advance. An operation without it never asks.
pub const YES: &str = "yes";

/// Shows a plan, asks a question, and returns the answer.
pub type AskFn<'a> = &'a dyn Fn(&ResultScreen, &str) -> Result<String>;

/// The confirmation of one call, which covers all its plans.
pub struct PendingConfirmation<'a> {
    pub profile: String,
    /// True if every plan of the operation counts as destructive.
    pub is_destructive: bool,
    /// None without a terminal.
    pub ask: Option<AskFn<'a>>,
    pub is_given: Cell<bool>,
}

impl PendingConfirmation<'_> {
    /// Returns whether the real run would fail, which a dry run can tell without a question.
    pub fn is_impossible(&self) -> bool {
        self.ask.is_none()
    }

    /// Asks the user, unless that is done.
    ///
    /// # Errors
    /// There is no terminal, or the answer is not the name of the profile.
    pub fn obtain(&self, plan: &ResultScreen) -> Result<()> {
        if self.is_given.get() {
            return Ok(());
        }

        let profile = self.profile.clone();
        let Some(ask) = self.ask else { return Err(NotConfirmed::NoTerminal { profile }.into()) };
        if ask(plan, &format!("Type the profile's name, {profile}, to continue:"))?.trim() != profile {
            return Err(NotConfirmed::OtherAnswer { profile }.into());
        }

        self.is_given.set(true);
        Ok(())
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[info(code = "not_confirmed", sent = SendState::Never)]
enum NotConfirmed {
    #[error("the profile {profile} has confirm = true, and this change is destructive")]
    #[help("check the plan with `--dry-run`, and pass `--yes`")]
    NoTerminal { profile: String },
    #[error("the answer was not {profile}")]
    #[help("to make the change, run the command again, and type that name")]
    OtherAnswer { profile: String },
}
