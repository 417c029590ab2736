//! Nushell plugin for etcdsh. All commands are generated from the catalogue of core; no operation has code of its own
//! here.
//!
//! This crate is internal to etcdsh: its Rust API may change in any version.
//!
//! A call is parsed, gets its connection settings from the caller's shell, and is run by core. The result or error is
//! then converted for Nushell.

mod block;
pub mod call;
mod closure;
mod columns;
pub mod command;
pub mod complete;
pub mod display;
mod environment;
pub mod error;
pub mod examples;
pub mod group_command;
mod interruption;
pub mod log;
pub mod piped_input;
pub mod pipeline;
pub mod progress_output;
mod prompt;
pub mod secret_input;
pub mod settings;
pub mod signature;
mod skipped;
pub mod syntax;
pub mod terminal;
pub mod value;
pub mod wire;
mod with_command;

#[cfg(test)]
mod contract;

use std::process::ExitCode;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use etcdsh_core::context::CancelToken;
use etcdsh_core::error::Result;
use etcdsh_core::frontend::blocking::OperationRunner;
use etcdsh_core::operation::CatalogueEntry;
use etcdsh_features as _;
use nu_plugin::{Plugin, PluginCommand};

use crate::block::RunningBlocks;
use crate::command::OperationCommand;
use crate::complete::MemberCache;
use crate::display::{DisplayCommand, HookCommand, RecentResults};
use crate::group_command::GroupCommand;
use crate::wire::NushellVersion;
use crate::with_command::WithCommand;

/// Runs the plugin until Nushell stops it. `--version` prints the version and exits.
pub fn run_plugin(catalogue: &'static [CatalogueEntry]) -> ExitCode {
    if std::env::args().nth(1).is_some_and(|argument| argument == "--version") {
        println!("nu_plugin_etcd {}", env!("VERSION_WITH_COMMIT"));
        return ExitCode::SUCCESS;
    }

    log::start_logging();
    let served = wire::serve_nushell(|nushell| {
        let plugin = EtcdPlugin::new(catalogue, nushell);
        cancel_when_shell_exits(&plugin.orphaned);
        plugin
    });

    if let Err(error) = served {
        eprintln!("nu_plugin_etcd: {error}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

/// Interval for checking whether Nushell still runs.
const PARENT_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Cancels running operations when Nushell has exited, because their result would be lost and the user could not stop
/// them.
fn cancel_when_shell_exits(orphaned: &CancelToken) {
    let orphaned = orphaned.clone();
    let shell = rustix::process::getppid();
    std::thread::spawn(move || {
        while rustix::process::getppid() == shell {
            std::thread::park_timeout(PARENT_CHECK_INTERVAL);
        }
        orphaned.cancel();
    });
}

/// The plugin. Nushell starts it twice during registration and may stop it when idle. So resources are created on first
/// use, and nothing is kept that cannot be recreated.
pub struct EtcdPlugin {
    catalogue: &'static [CatalogueEntry],
    driver: OnceLock<OperationRunner>,
    members: MemberCache,
    /// Cancelled when Nushell has exited.
    orphaned: CancelToken,
    nushell: NushellVersion,
    has_warned: AtomicBool,
    recent_results: RecentResults,
    blocks: RunningBlocks,
}

impl EtcdPlugin {
    fn new(catalogue: &'static [CatalogueEntry], nushell: NushellVersion) -> Self {
        EtcdPlugin {
            catalogue,
            driver: OnceLock::new(),
            members: MemberCache::default(),
            orphaned: CancelToken::new(),
            nushell,
            has_warned: AtomicBool::new(false),
            recent_results: RecentResults::default(),
            blocks: RunningBlocks::default(),
        }
    }

    /// Returns the warning about an untested Nushell, but only once.
    pub(crate) fn take_version_warning(&self) -> Option<String> {
        if !self.nushell.is_untested() || self.has_warned.swap(true, Ordering::Relaxed) {
            return None;
        }

        Some(format!(
            "nu_plugin_etcd was not tested with Nushell {}; preview changes with `--dry-run`",
            self.nushell.as_str()
        ))
    }

    pub(crate) fn driver(&self) -> Result<&OperationRunner> {
        if let Some(driver) = self.driver.get() {
            return Ok(driver);
        }

        let driver = OperationRunner::new()?;
        Ok(self.driver.get_or_init(|| driver))
    }

    pub(crate) fn member_cache(&self) -> &MemberCache {
        &self.members
    }
}

impl Plugin for EtcdPlugin {
    fn version(&self) -> String {
        env!("CARGO_PKG_VERSION").to_owned()
    }

    fn commands(&self) -> Vec<Box<dyn PluginCommand<Plugin = Self>>> {
        let parents = signature::group_names(self.catalogue.iter().map(|entry| entry.spec.name));
        let names: Vec<String> = self.catalogue.iter().map(|entry| format!("etcd {}", entry.spec.name)).collect();
        let parent = |name| Box::new(GroupCommand::new(name, names.iter().map(String::as_str))) as Box<_>;
        let parents = parents.into_iter().map(parent);

        let operations = self.catalogue.iter().map(|entry| Box::new(OperationCommand::new(entry)) as Box<_>);
        let others =
            [Box::new(WithCommand) as Box<_>, Box::new(DisplayCommand) as Box<_>, Box::new(HookCommand) as Box<_>];
        parents.chain(operations).chain(others).collect()
    }
}
