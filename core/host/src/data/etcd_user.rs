//! The user that a member's etcd runs as: the evidence for it, the owner of new files, and the check of its access.
//!
//! The owner of the data directory is no evidence, because etcd only needs permission to write there. A container with
//! `user: 1001` often has a directory `root:root` with mode 775.

use std::path::Path;

use etcdsh_base::caller::CallerContext;
use etcdsh_base::error::{Error, ErrorInfo, Result, SendState};
use etcdsh_base::units::{escape_word, quote_argument};
use etcdsh_client::profile::TimeLimits;
use itertools::Itertools;

use crate::machine::{HostMachine, READING};
use crate::{ExitCause, MemberDriver, ProcessControl, StartObstacle};

/// The bit of `CAP_DAC_OVERRIDE`, with which a process may use any file.
const ANY_FILE: u64 = 1 << 1;

/// Prints those of the paths `$5` in the directory `$1` that the user `$2`, with the group `$3` and the further groups
/// `$4`, may not both read and use as the option `$6` of `test` says. It prints nothing if it cannot become that user.
/// Without `$4`, the user has its usual groups and those in `$7`.
///
/// A container does not see the directories above `$1`, so they do not count. An ID without known groups may be that
/// of a container too, and is assumed to have the group of the directory.
const ACCESS_SCRIPT: &str = r#"cd "$1" || exit
case $2 in *[!0-9]*) groups=${4:-$(id -G "$2" | tr ' ' ,)} ;; *) groups=${4:-$(stat -c %g .)} ;; esac
as="setpriv --reuid $2 --regid ${3:-${groups%%,*}} --groups $groups${7:+,$7}"
[ "$(id -u)" != "$2" ] || as=
$as true || exit
for path in $5; do $as test -r "$path" -a "$6" "$path" -a -x . || ! test -e "$path" || echo "$path"; done"#;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct EtcdUser {
    /// In the syntax of `chown`.
    pub(crate) owner: String,
    pub(crate) evidence: UserEvidence,
}

/// What shows etcd's user, from the strongest to the weakest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum UserEvidence {
    /// Its IDs are those of the host, also if a container maps them.
    Process { groups: String, may_use_any_file: bool },
    /// The unit, the container or the manifest.
    Configuration,
    /// The owner of `member`, or of its newest archive. Root does not count: any `sudo` leaves its files.
    Data,
}

impl EtcdUser {
    pub(crate) fn name(&self) -> &str {
        split_owner(&self.owner).0
    }
}

fn split_owner(owner: &str) -> (&str, &str) {
    owner.split_once(':').unwrap_or((owner, ""))
}

fn is_root(owner: &str) -> bool {
    matches!(split_owner(owner).0, "0" | "root")
}

/// Finds the user that the member's etcd will start as. Returns none if nothing shows it.
pub(crate) async fn find_etcd_user(
    driver: &(impl ProcessControl + ?Sized),
    ctx: &CallerContext<'_>,
) -> Result<Option<EtcdUser>> {
    let dirs = driver.resolve_dirs(ctx).await?;
    let configured = driver.find_configured_user(ctx).await?;

    // An access pod does not see etcd's process.
    if !dirs.machine.is_pod()
        && let Some(pid) = driver.process_id(ctx).await?
        && let Some(running) = parse_status(&dirs.machine.read_head(ctx, &format!("/proc/{pid}/status")).await?)
        && !is_other_user(ctx, &dirs.machine, configured.as_deref(), &running).await?
    {
        return Ok(Some(running));
    }

    if let Some(owner) = configured {
        return Ok(Some(EtcdUser { owner, evidence: UserEvidence::Configuration }));
    }

    let owners = FileOwners::read(ctx, &dirs.machine, &dirs.data).await?;
    Ok(owners.find_user().map(|owner| EtcdUser { owner: owner.clone(), evidence: UserEvidence::Data }))
}

/// Returns true if a unit has got another user since its process started, as when `User=etcd` was added.
async fn is_other_user(
    ctx: &CallerContext<'_>,
    machine: &HostMachine,
    configured: Option<&str>,
    running: &EtcdUser,
) -> Result<bool> {
    let Some((name, _)) = configured.filter(|owner| !is_root(owner)).map(split_owner) else { return Ok(false) };
    if name.parse::<u32>().is_ok() {
        return Ok(name != running.name());
    }

    let id = machine.run_query(ctx, &["id", "-u", "--", name]).await?;
    Ok(id.code == 0 && id.stdout_text().trim() != running.name())
}

/// Returns the shell line that gives some directories to etcd's user.
pub fn format_chown(owner: &str, directories: &[String]) -> String {
    let paths = directories.iter().map(|path| quote_argument(path)).join(" ");
    format!("chown -RH {} {paths} && chmod -R u+rwX {paths}", quote_argument(owner))
}

/// Chooses the owner of a member's new data. Returns none if neither etcd's user nor its data directory is there.
pub(crate) async fn choose_data_owner(
    driver: &(impl ProcessControl + ?Sized),
    ctx: &CallerContext<'_>,
) -> Result<Option<String>> {
    let user = find_etcd_user(driver, ctx).await?;
    let dirs = driver.resolve_dirs(ctx).await?;
    Ok(FileOwners::read(ctx, &dirs.machine, &dirs.data).await?.choose_for_new_data(user))
}

/// Guesses the user of an etcd for which root has written a data directory on this host, in the syntax of `chown`. There
/// is neither a process nor old data, so the owner of the directory or of its parent is the last resort.
pub async fn guess_local_user(ctx: &CallerContext<'_>, data_dir: &Path) -> Option<String> {
    let machine = HostMachine::new(ctx.dirs, None, TimeLimits::default());
    let owners = FileOwners::read(ctx, &machine, data_dir.to_str()?).await.ok()?;
    if !is_root(owners.data.first()?) {
        return None;
    }

    let parent = FileOwners::read(ctx, &machine, data_dir.parent()?.to_str()?).await.unwrap_or_default();
    let mut candidates = owners.directory.into_iter().chain(parent.directory);
    candidates.find(|owner| !is_root(owner))
}

/// Reads the user from `/proc/PID/status`. Returns none for a process that has ended, or is not etcd yet.
fn parse_status(status: &str) -> Option<EtcdUser> {
    let get = |name: &str| Some(status.lines().find_map(|line| line.strip_prefix(name))?.split_whitespace());
    if get("Name:")?.next()? != "etcd" {
        return None;
    }

    // The last of the four IDs is that for files.
    let user = get("Uid:")?.last()?;
    let group = get("Gid:")?.last()?;
    let groups = [group].into_iter().chain(get("Groups:")?).join(",");
    let capabilities = u64::from_str_radix(get("CapEff:")?.next()?, 16).ok()?;

    let evidence = UserEvidence::Process { groups, may_use_any_file: capabilities & ANY_FILE != 0 };
    Some(EtcdUser { owner: format!("{user}:{group}"), evidence })
}

/// The owners in a data directory, as `UID:GID`.
#[derive(Debug, Default)]
struct FileOwners {
    /// None if the directory is missing.
    directory: Option<String>,
    /// Those of `member` and of its archives, the newest first.
    data: Vec<String>,
}

impl FileOwners {
    async fn read(ctx: &CallerContext<'_>, machine: &HostMachine, directory: &str) -> Result<Self> {
        let Some(names) = machine.list_dir(ctx, directory).await?? else { return Ok(Self::default()) };
        let archives = names.iter().filter(|name| name.starts_with("member.")).sorted().rev();
        let member = names.iter().filter(|name| *name == "member");
        let paths: Vec<_> = member.chain(archives).map(|name| format!("{directory}/{name}")).collect();

        let mut words = vec!["stat", "-L", "-c", "%u:%g %F", "--", directory];
        words.extend(paths.iter().map(String::as_str));
        let listed = machine.run_query(ctx, &words).await?.stdout_text();

        // A guard file is none of etcd's.
        let mut owners = listed.lines().filter_map(|line| line.strip_suffix(" directory")).map(str::to_owned);
        Ok(FileOwners { directory: owners.next(), data: owners.collect() })
    }

    fn find_user(&self) -> Option<&String> {
        self.data.iter().find(|owner| !is_root(owner))
    }

    fn choose_for_new_data(self, user: Option<EtcdUser>) -> Option<String> {
        let Some(user) = user else { return self.directory };

        // An image may have another user than its manifest shows, and root can use the files of anyone.
        if user.evidence == UserEvidence::Configuration && is_root(&user.owner) {
            return self.data.into_iter().chain(self.directory).next().or(Some(user.owner));
        }
        Some(user.owner)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FileAccess {
    Read,
    Write,
}

impl MemberDriver {
    /// Checks, as etcd's user, that it may write to its data directory, and to the data there if it keeps them.
    pub async fn check_data_access(&self, ctx: &CallerContext<'_>, keeps_data: bool) -> Result<()> {
        self.find_denied_data(ctx, keeps_data).await?.map_or(Ok(()), |denied| Err(Error::from(denied)))
    }

    pub(crate) async fn find_denied_data(
        &self,
        ctx: &CallerContext<'_>,
        keeps_data: bool,
    ) -> Result<Option<DataDenied>> {
        if !self.has_own_mounts() {
            return Ok(None);
        }

        let dirs = self.resolve_dirs(ctx).await?;
        let mut places = vec![(dirs.data.clone(), ".")];
        if keeps_data {
            places.extend([(dirs.member_dir(), ". snap snap/db"), (dirs.wal_dir(), ". *.wal")]);
        }
        let Some((user, path)) = self.find_denied(ctx, FileAccess::Write, &places).await? else { return Ok(None) };

        let directories: Vec<_> = [dirs.data.clone()].into_iter().chain(dirs.wal.clone()).collect();
        Ok(Some(DataDenied {
            member: self.member_name().to_owned(),
            user: escape_word(&user),
            path: escape_word(&path),
            place: self.machine_name(),
            chown: format_chown(&user, &directories),
        }))
    }

    /// Returns true if commands run as root, who can take on the rights of etcd's user.
    pub(crate) async fn can_check_access(&self, ctx: &CallerContext<'_>) -> bool {
        let machine = &self.site().machine;
        self.has_own_mounts() && machine.read_output(ctx, &["id", "-u"]).await.is_ok_and(|id| id.trim() == "0")
    }

    /// Reads who owns the member's data. Returns none if the host does not tell.
    pub(crate) async fn read_data_access(&self, ctx: &CallerContext<'_>) -> Option<DataAccess> {
        let dirs = self.resolve_dirs(ctx).await.ok()?;
        let directories: Vec<_> = [dirs.data.clone()].into_iter().chain(dirs.wal.clone()).collect();

        let mut words = vec!["find", "-H"];
        words.extend(directories.iter().map(String::as_str));
        words.extend(["-maxdepth", "3", "-printf", "%u\\n"]);
        let found = dirs.machine.run_query(ctx, &words).await.ok()?.stdout_text();
        let owners: Vec<_> = found.lines().map(escape_word).sorted().dedup().collect();

        // etcd was denied, so it is not the user that owns everything.
        let user = find_etcd_user(&**self, ctx).await.ok().flatten();
        let user = user.filter(|user| user.evidence != UserEvidence::Data || owners.len() > 1);
        Some(DataAccess { directories, owners, user })
    }

    /// Returns etcd's user, and the first path to which it lacks the access. Each place is a directory, with patterns of
    /// names in it. Nothing is found if only the owner of the data shows the user, or if commands do not run as root or
    /// as that user.
    pub(crate) async fn find_denied(
        &self,
        ctx: &CallerContext<'_>,
        access: FileAccess,
        places: &[(String, &str)],
    ) -> Result<Option<(String, String)>> {
        let Some(user) = find_etcd_user(&**self, ctx).await? else { return Ok(None) };
        let (groups, further) = match &user.evidence {
            UserEvidence::Process { groups, may_use_any_file: false } => (groups.as_str(), String::new()),
            UserEvidence::Configuration if !is_root(&user.owner) => ("", self.list_further_groups(ctx).await?),
            _ => return Ok(None),
        };

        let machine = &self.resolve_dirs(ctx).await?.machine;
        let (name, group) = split_owner(&user.owner);
        let option = if access == FileAccess::Write { "-w" } else { "-r" };
        for (directory, patterns) in places {
            let words =
                ["sh", "-c", ACCESS_SCRIPT, READING, directory, name, group, groups, patterns, option, &further];
            if let Some(denied) = machine.run_query(ctx, &words).await?.stdout_text().lines().next() {
                let path = format!("{directory}/{denied}");
                return Ok(Some((name.to_owned(), path.trim_end_matches("/.").to_owned())));
            }
        }
        Ok(None)
    }
}

/// The directories that etcd may not access.
pub(crate) struct DataAccess {
    directories: Vec<String>,
    /// The users that own them and their files. There are none if etcd could not create them.
    pub(crate) owners: Vec<String>,
    pub(crate) user: Option<EtcdUser>,
}

impl DataAccess {
    pub(crate) fn suggest_chown(&self) -> String {
        let chown = format_chown(self.user.as_ref().map_or("USER", |user| &user.owner), &self.directories);
        let paths = self.directories.iter().map(|path| quote_argument(path)).join(" ");
        let create = if self.owners.is_empty() { format!("mkdir -p {paths} && ") } else { String::new() };

        let unknown = match &self.user {
            Some(_) => String::new(),
            None if self.owners.is_empty() => "find etcd's USER in what starts it, and ".to_owned(),
            None => format!("find etcd's USER in what starts it (the owner is {}), and ", self.owners.join(" and ")),
        };
        format!("{unknown}run `{create}{chown}`")
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("{member} would not start: etcd's user {user} may not write to {path} on {place}")]
#[info(code = "host_data_dir", member, sent = SendState::Never)]
#[help("on {place}, run `{chown}`, and check that the disk is not mounted read-only")]
pub(crate) struct DataDenied {
    member: String,
    user: String,
    path: String,
    place: String,
    chown: String,
}

impl DataDenied {
    pub(crate) fn into_obstacle(self) -> StartObstacle {
        let problem = format!("etcd's user {} may not write to {}", self.user, self.path);
        StartObstacle::with_command(ExitCause::Permissions, problem, &self.chown)
    }
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    #[test]
    fn process_shows_its_user_and_groups() {
        let status = "Name:\tetcd\nUid:\t7\t7\t7\t7\nGid:\t0\t0\t0\t0\nGroups:\t4 24 \nCapEff:\t0000000000000400\n";
        let evidence = UserEvidence::Process { groups: "0,4,24".to_owned(), may_use_any_file: false };

        assert_eq!(parse_status(status), Some(EtcdUser { owner: "7:0".to_owned(), evidence }));
        assert_eq!(parse_status(&status.replace("etcd", "runc:[2:INIT]")), None);
    }

    #[rstest]
    #[case::user_on_a_directory_of_root(Some("1001"), Some("0:0"), &["0:0"], Some("1001"))]
    #[case::user_of_the_image(Some("0"), Some("0:0"), &["1001:0"], Some("1001:0"))]
    #[case::root_in_another_users_directory(Some("0"), Some("1000:1000"), &["0:0"], Some("0:0"))]
    #[case::deleted_directory(Some("0"), None, &[], Some("0"))]
    #[case::unknown_user(None, Some("998:997"), &["0:0"], Some("998:997"))]
    #[case::nothing(None, None, &[], None)]
    fn new_data_get_an_owner_that_etcd_can_use(
        #[case] configured: Option<&str>,
        #[case] directory: Option<&str>,
        #[case] data: &[&str],
        #[case] expected: Option<&str>,
    ) {
        let user = configured.map(|owner| EtcdUser { owner: owner.to_owned(), evidence: UserEvidence::Configuration });
        let data = data.iter().copied().map(str::to_owned).collect();
        let owners = FileOwners { directory: directory.map(str::to_owned), data };

        assert_eq!(owners.choose_for_new_data(user).as_deref(), expected);
    }
}
