//! Docker's containers, as the program `docker` on their host describes them.

mod bitnami;
mod container;
pub(crate) mod obstacles;
mod program;
pub(crate) mod readings;
mod supervisor;

use std::sync::Arc;
use std::time::Duration;

use etcdsh_base::caller::CallerContext;
use etcdsh_base::caller_dirs::CallerDirs;
use etcdsh_base::codes;
use etcdsh_base::error::{Error, Result};
use etcdsh_client::profile::{ContainerAddress, ContainerLookup, MemberHost, Profile};

pub(crate) use container::{Container, parse_containers};
use readings::{STATE_AGE, SharedQueries, run_shared};

use crate::HostError;
use crate::machine::{CommandOutput, HostMachine};

const INSPECT: [&str; 4] = ["docker", "container", "inspect", "--"];
/// The exit code of a shell that has not found a program.
const NOT_INSTALLED: i32 = 127;

/// Lists all containers, also the stopped ones. A host without Docker has none.
pub(crate) async fn list_containers(ctx: &CallerContext<'_>, machine: &HostMachine) -> Result<Vec<Container>> {
    let words = ["docker", "ps", "--all", "--quiet", "--no-trunc"];
    let ids = match machine.run_query(ctx, &words).await {
        Err(error) if error.code() == codes::PROGRAM_NOT_FOUND => String::new(),
        Ok(done) if done.code == NOT_INSTALLED => String::new(),
        done => machine.require_success(&words, done?)?.stdout_text(),
    };
    if ids.trim().is_empty() {
        return Ok(Vec::new());
    }

    let words: Vec<_> = INSPECT.into_iter().chain(ids.split_whitespace()).collect();
    let done = machine.with_long_output().run_query(ctx, &words).await?;
    Ok(parse_inspection(machine, &words, &done)?)
}

/// Reads a container, if one has this name. A reading of this call that is younger than `age` will do.
pub(crate) async fn inspect_container(
    ctx: &CallerContext<'_>,
    machine: &HostMachine,
    name: &str,
    age: Duration,
) -> Result<Option<Container>> {
    let words = [&INSPECT[..], &[name]].concat();
    let done = run_shared(ctx, machine, &words, "", age).await?;
    Ok(select_named(parse_inspection(machine, &words, &done)?, name))
}

/// Docker also accepts the beginning of an ID, which a name such as `e1` may be.
fn select_named(containers: Vec<Container>, name: &str) -> Option<Container> {
    containers.into_iter().find(|container| container.name() == name)
}

/// Docker prints the containers that it has found, even if it fails because of the others.
fn parse_inspection(machine: &HostMachine, words: &[&str], done: &CommandOutput) -> Result<Vec<Container>, HostError> {
    if done.code != 0 && !done.stderr.to_lowercase().contains("no such container") {
        return Err(machine.command_error(words, done));
    }

    parse_containers(&done.stdout_text()).map_err(|error| {
        let stderr = format!("its output is not a list of containers: {error}");
        machine.command_error(words, &CommandOutput { stderr, ..CommandOutput::default() })
    })
}

/// Lets the endpoints of a profile name its containers.
pub fn with_container_lookup(profile: Profile, dirs: &CallerDirs) -> Profile {
    if profile.list_containers().is_empty() {
        return profile;
    }

    // A connection is kept for later calls, and looks up its address again after a restart of the container.
    let dirs = dirs.keep_after_call();
    let limits = profile.limits;
    // A check opens several connections to each member at once.
    let queries = Arc::new(SharedQueries::default());
    let lookup = ContainerLookup(Arc::new(move |host: MemberHost, name: String| {
        let mut machine = HostMachine::new(&dirs, host.host.as_deref(), limits);
        machine.sudo = host.sudo;
        let queries = Arc::clone(&queries);
        Box::pin(async move {
            let found = find_address(&queries, &machine, &name).await;
            found.unwrap_or_else(|error| ContainerAddress::Unknown(Error::from(error).to_single_line()))
        })
    }));
    Profile { container_lookup: Some(lookup), ..profile }
}

async fn find_address(
    queries: &SharedQueries,
    machine: &HostMachine,
    name: &str,
) -> Result<ContainerAddress, HostError> {
    let words = [&INSPECT[..], &[name]].concat();
    let done = queries.run(machine, &words, "", STATE_AGE).await?;
    let Some(container) = select_named(parse_inspection(machine, &words, &done)?, name) else {
        return Ok(ContainerAddress::Down(format!("the container {name} does not exist")));
    };

    if container.pid().is_none() {
        return Ok(ContainerAddress::Down(format!("the container {name} is not running")));
    }
    Ok(match container.address() {
        Some(address) if machine.is_local() || !address.is_loopback() => ContainerAddress::Found(address),
        _ => ContainerAddress::Unknown(format!("the container {name} has no address of its own")),
    })
}

#[cfg(test)]
mod tests;
