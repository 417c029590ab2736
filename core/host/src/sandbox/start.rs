//! Starts a cluster or single members, and waits until they are healthy. If the start of a cluster fails, only the logs
//! are left.

use std::time::{Duration, Instant};

use etcdsh_base::args::BadArgument;
use etcdsh_base::concurrent::{join_all, spawn_blocking};
use etcdsh_base::endpoint::Endpoint;
use etcdsh_base::error::{Error, Result};
use etcdsh_base::event::OperationEvent;
use etcdsh_base::member::StartConfiguration;
use etcdsh_base::wait::{WaitStatus, WaitTimedOut, WaitingCall, poll_until};
use etcdsh_client::profile::is_valid_sandbox_name;
use etcdsh_client::rpc::{Cluster, ReadConsistency};
use itertools::Itertools;

use super::error::{SandboxError, members_were, with_state_left};
use super::ports::{ReservedPort, SANDBOX_PORTS};
use super::process;
use super::session::{LockedSandbox, ProcessState};
use super::state::{self, SandboxLock, SandboxState, StoredMember, USER, data_dir, delete_path, log_path, make_dir};
use super::{DataSeed, MemberOptions, MemberRow, Sandbox, SandboxOptions, SeedTarget};
use crate::local::etcd::find_etcd;
use crate::logs::last_messages::last_messages;

/// The number of start attempts. A port must be released before etcd can use it, and another process may take it
/// meanwhile.
const ATTEMPTS: usize = 3;

impl Sandbox {
    pub async fn start_cluster(&self, options: &SandboxOptions) -> Result<()> {
        if !(1..=9).contains(&options.members) {
            return Err(
                BadArgument::invalid("members", "should be from 1 to 9", "a typical cluster has 3 members").into()
            );
        }

        make_dir(&self.dirs.sandbox_dir())?;
        for attempt in 1.. {
            let lock = self.acquire_lock().await?;
            if SandboxState::load(&self.directory)?.is_some() {
                return Err(SandboxError::Exists { name: self.name.clone() }.into());
            }
            delete_path(&self.directory)?;

            let mut rollback = StartRollback { sandbox: self, keeps_cluster: false };
            let left = || "nothing was left running".to_owned();
            match self.unless_cancelled(self.start_members(options, lock)).await.map_err(with_state_left(left)) {
                Ok(()) => {
                    rollback.keeps_cluster = true;
                    break;
                }
                Err(_) if attempt < ATTEMPTS && self.has_port_conflict() => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    async fn start_members(&self, options: &SandboxOptions, lock: SandboxLock) -> Result<()> {
        let (state, mut reserved_ports) = self.prepare_members(options)?;
        state.save(&self.directory)?;
        if let Some(seed) = &options.seed {
            self.seed_members(&state, seed).await?;
        }

        let mut session = LockedSandbox::new(self, lock)?;
        let names = session.member_names();
        for name in &names {
            // Released right before etcd binds them; see `ATTEMPTS`.
            reserved_ports.drain(..2.min(reserved_ports.len()));
            session.spawn_member(name)?;
        }
        self.wait_ready(&names, options.wait).await?;

        if options.auth {
            session.state.password = Some(self.enable_auth().await?);
            session.save_state()?;
            self.wait_ready(&names, options.wait).await?;
        }
        self.write_profile(&session.state)
    }

    /// Writes the initial data of all members in parallel.
    async fn seed_members(&self, state: &SandboxState, seed: &DataSeed) -> Result<()> {
        let all: Vec<_> = state.members.iter().map(|member| (member.name.clone(), state.peer_url(member))).collect();
        let targets = all.iter().map(|(name, peer_url)| SeedTarget {
            name: name.clone(),
            initial_cluster: all.clone(),
            token: state.token.clone(),
            peer_url: peer_url.clone(),
            data_dir: data_dir(&self.directory, name),
        });

        let writes = targets.map(|target| {
            let seed = seed.clone();
            spawn_blocking(move || (seed.0)(&target))
        });
        for done in join_all(writes).await {
            done??;
        }
        Ok(())
    }

    /// Creates the user `root`, enables authentication, and returns the password.
    async fn enable_auth(&self) -> Result<String> {
        let mut bytes = [0; 16];
        aws_lc_rs::rand::fill(&mut bytes).map_err(Error::internal)?;
        let password = etcdsh_base::file::to_hex(&bytes);

        let cluster = Cluster::new(self.profile()?)?;
        cluster
            .node(first_endpoint(&cluster)?)?
            .sandbox_client()
            .enable_auth(USER, &password, cluster.call_deadline())
            .await?;
        Ok(password)
    }

    /// Writes a key, to check that the cluster accepts writes.
    pub async fn write_test_key(&self, key: &str, deadline: Instant) -> Result<()> {
        let cluster = Cluster::new(self.profile()?)?;
        cluster.node(first_endpoint(&cluster)?)?.sandbox_client().put_key(key, "1", deadline).await
    }

    /// Chooses the settings of all members, and creates their files.
    fn prepare_members(&self, options: &SandboxOptions) -> Result<(SandboxState, Vec<ReservedPort>)> {
        let default_etcd = find_etcd(options.etcd.as_deref(), &self.dirs)?;
        for directory in ["logs", "ca", "certs"] {
            make_dir(&self.directory.join(directory))?;
        }

        let mut reserved_ports = Vec::new();
        let mut take_port = || -> Result<u16> {
            let new = self.reserve_port(options.ports)?;
            let port = new.port;
            reserved_ports.push(new);
            Ok(port)
        };

        let mut state = SandboxState {
            tls: options.tls,
            detached: options.detached,
            supervised: false,
            environment: options.environment.clone(),
            token: format!("{}-{}", self.name, chrono::Utc::now().timestamp_micros()),
            flags: options.flags.clone(),
            timeout: options.timeout,
            password: None,
            members: Vec::new(),
        };
        for number in 1..=options.members {
            let name = format!("infra{number}");
            let own_options: MemberOptions = options.only.get(&name).cloned().unwrap_or_default();
            let etcd = match own_options.etcd {
                Some(wanted) => find_etcd(Some(&wanted), &self.dirs)?,
                None => default_etcd.clone(),
            };
            let member = StoredMember::new(name, etcd, take_port()?, take_port()?);
            state.members.push(StoredMember {
                flags: own_options.flags,
                advertise_client: own_options.advertise_client_url,
                advertise_peer: own_options.advertise_peer_url,
                ..member
            });
        }

        let initial_cluster =
            state.members.iter().map(|member| format!("{}={}", member.name, state.peer_url(member))).join(",");
        for member in &mut state.members {
            member.initial_cluster.clone_from(&initial_cluster);
        }

        if options.tls {
            state::create_ca(&self.directory)?;
            state::issue_client(&self.directory)?;
            for member in &state.members {
                state::issue_server(&self.directory, &member.name)?;
            }
        }
        Ok((state, reserved_ports))
    }

    fn has_port_conflict(&self) -> bool {
        let members = self.load_state().map(|state| state.members).unwrap_or_default();
        members
            .iter()
            .flat_map(|member| process::read_log_lines(&log_path(&self.directory, &member.name), member.log_from))
            .any(|line| line.contains("address already in use"))
    }
}

fn first_endpoint(cluster: &Cluster) -> Result<&Endpoint> {
    cluster.profile().endpoints.first().ok_or_else(|| Error::internal("a sandbox without members"))
}

/// Undoes a start, except for the logs, when it is dropped.
struct StartRollback<'a> {
    sandbox: &'a Sandbox,
    keeps_cluster: bool,
}

impl Drop for StartRollback<'_> {
    fn drop(&mut self) {
        if self.keeps_cluster {
            return;
        }

        self.sandbox.kill_now();
        for entry in std::fs::read_dir(&self.sandbox.directory).into_iter().flatten().flatten() {
            if entry.file_name() != "logs" {
                // An error here would hide the error of the start.
                let _ = delete_path(&entry.path());
            }
        }
    }
}

impl Sandbox {
    /// Starts a member with the start configuration that `member add` returned. The member may be new, or one that was
    /// removed and added again. Waits until it is healthy, unless `wait` is zero.
    ///
    /// # Errors
    /// The member runs or has data; the configuration lacks it or has a URL on another host; or its process exited.
    pub async fn join_member(&self, name: &str, initial_cluster: &str, wait: Duration) -> Result<MemberRow> {
        {
            let mut session = self.lock_and_load().await?;
            let member = session.prepare_join(name, initial_cluster)?;
            session.save_member(member)?;
            session.spawn_member(name)?;
            self.write_profile(&session.state)?;
        }

        self.wait_started(&[name.to_owned()], wait).await?;
        self.member(name)?.to_row()
    }
}

impl LockedSandbox<'_> {
    fn prepare_join(&self, name: &str, initial_cluster: &str) -> Result<StoredMember> {
        check_member_name(name)?;
        let dir = data_dir(&self.sandbox.directory, name);
        if self.state.find_member(name).is_some() {
            self.check_stopped(name)?;
        }
        if dir.exists() {
            return Err(SandboxError::DataDirExists { member: name.to_owned(), path: dir }.into());
        }

        self.configure_joining_member(name, initial_cluster, find_peer_url(name, initial_cluster)?, "initial_cluster")
    }

    /// Returns the settings of a member that joins with this peer URL. `argument` is the argument that an error about
    /// the URL names.
    fn configure_joining_member(
        &self,
        name: &str,
        initial_cluster: &str,
        url: &str,
        argument: &str,
    ) -> Result<StoredMember> {
        check_member_name(name)?;

        let known = self.state.find_member(name);
        let mut member = if let Some(known) = known {
            known.clone()
        } else {
            let other = self.state.members.first().ok_or_else(|| Error::internal("a sandbox without members"))?;
            let client_port = self.sandbox.reserve_port(&SANDBOX_PORTS)?.port;
            StoredMember::new(name.to_owned(), other.etcd.clone(), client_port, 0)
        };

        if known.is_none_or(|known| self.state.peer_url(known) != url) {
            member.peer_port = self.local_port(url, argument)?;
            member.advertise_peer = None;
        }
        member.initial_cluster = initial_cluster.to_owned();
        member.joins = true;
        Ok(member)
    }

    /// Returns the port of a peer URL. The URL must be on 127.0.0.1 and have the sandbox's scheme.
    fn local_port(&self, url: &str, argument: &str) -> Result<u16, BadArgument> {
        let expected = self.state.local_url(2380);
        let invalid = || {
            let problem = format!("has the peer URL {url:?}, but a sandbox member needs one such as {expected}");
            BadArgument::invalid(
                argument,
                problem,
                "add the member with a peer URL on 127.0.0.1 that uses the sandbox's scheme",
            )
        };

        let endpoint = Endpoint::parse(url, self.state.tls).map_err(|_| invalid())?;
        if endpoint.uses_tls() != self.state.tls || endpoint.host() != "127.0.0.1" {
            return Err(invalid());
        }
        Ok(endpoint.port())
    }
}

/// Checks that a name can be part of a path.
fn check_member_name(name: &str) -> Result<(), BadArgument> {
    if !is_valid_sandbox_name(name) {
        return Err(BadArgument::invalid(
            "member",
            "is not a valid file name",
            "use letters, digits, '-', '_' and '.'",
        ));
    }
    Ok(())
}

/// Finds the peer URL of a member in a start configuration.
fn find_peer_url<'c>(name: &str, initial_cluster: &'c str) -> Result<&'c str, BadArgument> {
    let entries = || initial_cluster.split(',').filter_map(|entry| entry.trim().split_once('='));
    if let Some((_, url)) = entries().find(|(member, _)| *member == name) {
        return Ok(url);
    }

    let problem = format!("does not include {name}; it lists {}", entries().map(|(member, _)| member).join(", "));
    Err(BadArgument::invalid("initial_cluster", problem, "pass ETCD_INITIAL_CLUSTER from the output of `member add`"))
}

/// The time for which a started process must keep running. With wrong flags or files it exits earlier.
const STABLE_TIME: Duration = Duration::from_secs(1);

impl Sandbox {
    /// Stops a member with SIGTERM, and with SIGKILL if it still runs after `grace`.
    pub(crate) async fn stop_member(&self, name: &str, grace: Duration) -> Result<()> {
        let mut session = self.lock_and_load().await?;
        session.stop_within(&[name.to_owned()], grace).await
    }

    /// Starts a member and waits until its process is stable; it need not be healthy. `more_flags` are for this start
    /// only.
    pub(crate) async fn start_member(
        &self,
        name: &str,
        with: Option<&StartConfiguration>,
        more_flags: &[String],
        timeout: Duration,
    ) -> Result<()> {
        {
            let mut session = self.lock_and_load().await?;
            if let Some(with) = with {
                session.apply_start_config(name, with)?;
            } else if session.member(name)?.is_up() {
                return Ok(());
            }
            session.spawn_member_with(name, more_flags)?;
            self.write_profile(&session.state)?;
        }

        let waited = self.wait_until_stable(name, timeout).await;
        self.save_exit_codes_after(waited, &[name.to_owned()]).await
    }

    pub(super) async fn wait_until_stable(&self, name: &str, timeout: Duration) -> Result<()> {
        let since = Instant::now();
        let check = async || {
            let state = self.load_state()?;
            let member = self.find_member(&state, name)?;
            if !member.is_up() {
                return Err(self.exited_error(member).into());
            }
            if since.elapsed() < STABLE_TIME {
                return Ok(WaitStatus::NotYet("the process is running".to_owned()));
            }
            Ok(WaitStatus::Ready(()))
        };
        poll_until(self, &format!("{name} has started and keeps running"), timeout.max(STABLE_TIME), check).await
    }
}

impl LockedSandbox<'_> {
    /// Applies a start configuration to a stopped member or a new one.
    fn apply_start_config(&mut self, name: &str, with: &StartConfiguration) -> Result<()> {
        if self.state.find_member(name).is_some() {
            self.check_stopped(name)?;
        }

        let url = with.peer_urls.first().map(String::as_str).unwrap_or_default();
        let member = self.configure_joining_member(name, &with.initial_cluster, url, "peer_urls")?;
        self.save_member(member)
    }

    /// Saves a member's settings, and issues its certificate.
    fn save_member(&mut self, member: StoredMember) -> Result<()> {
        if self.state.tls {
            state::issue_server(&self.sandbox.directory, &member.name)?;
        }

        self.state.members.retain(|known| known.name != member.name);
        self.state.members.push(member);
        self.state.members.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(self.save_state()?)
    }
}

/// The timeout of a request to a member.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// The number of log lines that an error shows.
const SHOWN_LOG_LINES: usize = 8;

/// A report that too few members are running for a quorum.
#[derive(Debug)]
pub struct QuorumShortage {
    up: usize,
    all: usize,
    /// The members that do not run, each with its state.
    down: Vec<String>,
    paused: bool,
}

impl QuorumShortage {
    /// Returns a report if the running members have no quorum. Paused members do not count.
    fn find_in_state(state: &SandboxState) -> Option<Self> {
        let with_state = |member: &state::StoredMember| (member.name.clone(), ProcessState::from(member.condition()));
        let (up, down): (Vec<_>, Vec<_>) =
            state.members.iter().map(with_state).partition(|(_, state)| *state == ProcessState::Running);
        if up.len() >= quorum_size(state.members.len()) {
            return None;
        }

        Some(QuorumShortage {
            up: up.len(),
            all: state.members.len(),
            paused: down.iter().any(|(_, state)| *state == ProcessState::Paused),
            down: down.into_iter().map(|(name, state)| format!("{name} ({state})")).collect(),
        })
    }

    fn describe_counts(&self) -> String {
        format!("{} of {} members are running, but a quorum needs {}", self.up, self.all, quorum_size(self.all))
    }

    pub(super) fn help_text(&self) -> String {
        let resume = if self.paused { ", or resume paused members with `sandbox resume`" } else { "" };
        format!("start all members at once with `sandbox restart`{resume}")
    }
}

impl std::fmt::Display for QuorumShortage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}; not running: {}", self.describe_counts(), self.down.join(", "))
    }
}

pub(super) fn quorum_size(members: usize) -> usize {
    members / 2 + 1
}

impl Sandbox {
    /// Waits until members serve linearizable reads. A learner cannot, so it only has to respond. A timeout of zero
    /// does not wait.
    ///
    /// # Errors
    /// A process exited, or the timeout passed.
    pub async fn wait_ready(&self, names: &[String], timeout: Duration) -> Result<()> {
        if timeout.is_zero() {
            return Ok(());
        }

        let cluster = Cluster::new(self.profile()?)?;
        let members = names.join(", ");
        let mut shortage = QuorumShortage::find_in_state(&self.load_state()?);
        if let Some(shortage) = &shortage {
            self.send_event(&OperationEvent::Warning { message: format!("{shortage}; {}", shortage.help_text()) });
        }

        let check = async || {
            let state = self.load_state()?;
            let asked = join_all(names.iter().map(|name| self.find_serving_problem(&cluster, &state, name)));
            let answers = self.unless_cancelled(async { asked.await.into_iter().collect::<Result<Vec<_>>>() }).await?;
            let mut problems: Vec<String> = answers.into_iter().flatten().collect();
            shortage = QuorumShortage::find_in_state(&state);
            if problems.is_empty() {
                return Ok(WaitStatus::Ready(()));
            }

            if let Some(shortage) = &shortage {
                problems.insert(0, shortage.describe_counts());
            }
            Ok(WaitStatus::NotYet(problems.join("; ")))
        };

        let waited = poll_until(self, &format!("{members} can serve requests"), timeout, check).await;
        waited.map_err(|error| match shortage {
            Some(shortage) if error.code() == WaitTimedOut::CODE => {
                SandboxError::NotServing { members, shortage, source: error }.into()
            }
            _ => error,
        })
    }

    /// Waits until started members are healthy. The caller must not hold the sandbox's lock, so that other commands can
    /// start more members meanwhile.
    pub(super) async fn wait_started(&self, names: &[String], timeout: Duration) -> Result<()> {
        let waited = self.wait_ready(names, timeout).await;
        let waited = self.save_exit_codes_after(waited, names).await;
        waited.map_err(with_state_left(|| format!("{} started, but may not be healthy yet", members_were(names))))
    }

    /// Saves exit codes if a wait has failed. Only the process that started the members gets them.
    async fn save_exit_codes_after(&self, waited: Result<()>, names: &[String]) -> Result<()> {
        if waited.is_err()
            && let Ok(mut session) = self.lock_and_load().await
        {
            // An error here would hide the first one.
            let _ = session.save_exit_codes(names);
        }
        waited
    }

    /// Returns why a member is unhealthy, or none if it is healthy.
    async fn find_serving_problem(
        &self,
        cluster: &Cluster,
        state: &SandboxState,
        name: &str,
    ) -> Result<Option<String>> {
        let member = self.find_member(state, name)?;
        if !member.is_up() {
            return Err(self.exited_error(member).into());
        }

        let node = cluster.node(&Endpoint::parse(&state.client_url(member), state.tls)?)?;
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        let answer = match node.member_status(deadline).await {
            Ok(status) if status.is_learner => Ok(()),
            Ok(_) => node.probe_read(ReadConsistency::Linearizable, deadline).await,
            Err(error) => Err(error),
        };
        Ok(answer.err().map(|error| format!("{name}: {}", error.to_single_line())))
    }

    /// Returns the error for a member whose process has exited.
    fn exited_error(&self, member: &state::StoredMember) -> SandboxError {
        let path = state::log_path(&self.directory, &member.name);
        let exit_code = if member.process.is_some() { member.read_exit_code() } else { None };
        let lines = last_messages(&process::read_log_lines(&path, member.log_from), SHOWN_LOG_LINES);
        SandboxError::MemberExited { member: member.name.clone(), exit_code, lines, log: path }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_url_is_found_in_initial_cluster() {
        let cluster = "infra1=http://127.0.0.1:1,infra2=http://127.0.0.1:2, infra2=http://127.0.0.1:3";
        assert_eq!(find_peer_url("infra2", cluster).unwrap(), "http://127.0.0.1:2");
        let error = find_peer_url("infra3", cluster).unwrap_err();
        assert_eq!(etcdsh_base::test_errors::extract_data(&error.to_string()), "infra1 infra2 infra3");
    }
}
