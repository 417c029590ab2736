//! The operation `setting list`.

mod rows;
mod screen;

use etcdsh_base::concurrent::join_all;
use etcdsh_host::MemberDriver;
use etcdsh_observe::diagnosis::facts::{ClusterFacts, gather_flags};
use etcdsh_observe::members::observe_servers;
use futures_util::future::join;
use itertools::Itertools;

use self::rows::{MemberReading, SeenSettings, build_rows};
use crate::ops::prelude::*;

args! {
    pub struct Args(
        /// Name of a setting, as a flag or a variable, or else a part of the names, in which * stands for any text.
        pattern: Option<String>,
    ) {}
}

choice! {
    /// The kind of definition that a value comes from.
    pub enum SettingSource {
        Flag = "flag",
        Variable = "variable",
        /// A line of etcd's config file.
        File = "file",
        /// Nothing sets it.
        Default = "default",
    }
}

record! {
    /// A setting of a member.
    pub struct SettingRow {
        /// The member's name.
        member: String,
        /// The name of its flag in the newest release. A name that etcd does not know is given as it is written.
        name: String,
        /// The value in the running process; null if it is unknown, or unset and not a tuning setting.
        running: Option<String>,
        /// The value at the next start; null likewise.
        next: Option<String>,
        /// True if a restart would change the value; null if that is unknown.
        pending: Option<bool>,
        /// True if the members have different values, although they should share one.
        differs: bool,
        /// How it is defined; null if that is unknown.
        origin: Option<SettingSource>,
        /// The file on the member's host that defines it, if that is known.
        file: Option<String>,
        /// Why etcd would reject or ignore it at the next start, and what to do; otherwise null.
        #[role(Detail)]
        #[serde(serialize_with = "etcdsh_base::value::serialize_message")]
        problem: Option<String>,
        /// Why a value is unknown, if the member or its host should have shown it; otherwise null.
        #[role(Detail)]
        error: Option<String>,
    }
}

pub(crate) struct SettingList;

impl Operation for SettingList {
    const SPEC: OperationSpec = OperationSpec {
        name: "setting list",
        summary: "Show etcd's settings, and compare them between members.",
        details: "There is a row for each member and setting. The running values are also compared with those of the \
                  next start. Tuning settings are listed even if they have their default values. Secrets are masked. \
                  No quorum is needed.\n\n\
                  Without `hosts` in the profile, only the running values that the client ports show are known: the \
                  flags, the quota, the name and the client URLs.",
        search: &["configuration", "flags", "variables", "drift", "quota", "config"],
        read_only_hosts: HostReading::Always,
        suggested: &[("pattern", super::request::list_setting_names)],
        row_noun: "settings",
        examples: &[
            example!("Show what differs, and what waits for a restart"),
            example!("Show the settings of compaction, and where they are defined", pattern = "auto-compaction"),
        ],
        omitted_by_null: &["pattern"],
        ..READS
    };
    type Args = Args;
    type Report = Vec<SettingRow>;

    async fn run(ctx: &CallContext<'_>, args: Args) -> Result<Vec<SettingRow>> {
        let hosts = MemberDriver::list_in_profile(ctx.require_cluster()?.profile(), ctx.caller_dirs())?;

        // A wrong setting may keep all members down, and their hosts still have the files.
        let mut members = match observe_servers(ctx, ObserveDepth::Status).await {
            Ok(view) => read_ports(&gather_flags(ctx, &view).await?),
            Err(error) if hosts.is_empty() => return Err(error),
            Err(error) => {
                ctx.check_cancelled()?;
                ctx.warn(format!("only the hosts were read: {}", error.to_single_line()));
                let names = hosts.iter().map(|host| host.member_name().to_owned());
                names.map(|name| MemberReading { name, ..MemberReading::default() }).collect()
            }
        };

        let reads = members.iter_mut().map(async |member| {
            let Some(host) = hosts.iter().find(|host| host.member_name() == member.name) else { return };
            if let Err(error) = add_host_settings(ctx, host, member).await {
                member.error = Some(format!("its host was not read: {}", error.to_single_line()));
            }
        });
        join_all(reads).await;
        ctx.check_cancelled()?;

        members.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(build_rows(&members, args.pattern.as_deref().unwrap_or_default()))
    }

    fn build_screen(rows: &Vec<SettingRow>, cluster: &str) -> Option<ResultScreen> {
        if rows.is_empty() { None } else { Some(screen::build_screen(rows, cluster)) }
    }
}

fn read_ports(facts: &ClusterFacts) -> Vec<MemberReading> {
    let read_member = |(member, known): (&MemberView, _)| {
        let mut reading = MemberReading { name: member.member.display_name(), ..MemberReading::default() };
        if member.known_status().is_none() {
            reading.error = Some("it does not respond".to_owned());
            return reading;
        }

        reading.version = member.etcd_version();
        if let Some((_, quota)) = facts.size_and_quota(member, known) {
            reading.reported.push((etcdsh_host::QUOTA_SETTING, quota.to_string()));
        }
        if member.member.has_started() {
            reading.reported.push(("name", member.member.name.clone()));
            reading.reported.push(("advertise-client-urls", member.member.client_urls.join(",")));
        }
        reading.running = SeenSettings::from_flags(known.settings.as_deref().unwrap_or_default());
        reading
    };
    facts.each_member().map(read_member).collect_vec()
}

async fn add_host_settings(ctx: &CallContext<'_>, host: &MemberDriver, member: &mut MemberReading) -> Result<()> {
    let (settings, files) = join(host.read_member_settings(ctx), host.read_setting_files(ctx)).await;
    let settings = settings?;

    if let Some(running) = &settings.running {
        member.running = SeenSettings::from_host(running);
        member.error = settings.edited_file.as_ref().map(|file| {
            format!("{} was edited since its start, so most of its running values are unknown", escape_word(file))
        });
    } else if member.version.is_none() {
        member.error = Some("it is not running".to_owned());
    }
    member.is_file_edited = settings.edited_file.is_some();

    if member.version.is_none() {
        member.version = host.etcd_version(ctx).await.ok().flatten().and_then(|version| Version::parse(&version));
    }
    let Some(next) = &settings.next else { return Ok(()) };
    member.problems = host.list_setting_problems(ctx, next, member.version).await;
    member.next = SeenSettings::from_host(next);

    for setting in &member.next.definitions {
        let place = files.as_ref().ok().map(|files| files.locate(&setting.name));
        let file = match next.config_path() {
            Some(path) if setting.origin == etcdsh_host::releases::SettingOrigin::File => Some(path.to_owned()),
            _ => place.filter(|place| place.origin == setting.origin).and_then(|place| place.file),
        };
        member.files.extend(file.map(|file| (setting.name.clone(), file)));
    }
    Ok(())
}
