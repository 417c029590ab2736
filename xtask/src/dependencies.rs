//! `cargo xtask dependencies`: checks the locked crates against `deny.toml`.

use std::process::Command;

use crate::cache::LockedCache;
use crate::error::Result;
use crate::process;
use crate::settings::TaskSettings;
use crate::setup::cargo_tools::CARGO_DENY;

/// Checks licenses, sources and duplicate versions. Only the crate registry is contacted.
pub(crate) fn check(settings: &TaskSettings) -> Result<()> {
    run_cargo_deny(settings, &["licenses", "sources", "bans"])
}

/// Checks for known vulnerabilities. This is not among the tests, because its result changes without a commit.
pub(crate) fn check_advisories(settings: &TaskSettings) -> Result<()> {
    run_cargo_deny(settings, &["advisories"])
}

fn run_cargo_deny(settings: &TaskSettings, checks: &[&str]) -> Result<()> {
    let program = CARGO_DENY.install(settings, &LockedCache::open(&settings.cache)?)?;
    process::run(Command::new(program).args(["--locked", "check"]).args(checks).current_dir(&settings.root))
}
