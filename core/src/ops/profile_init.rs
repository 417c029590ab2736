//! The operation `profile init`.

mod members;
mod omissions;
mod statefulset;
mod survey;
mod target;
mod tls_files;

use etcdsh_base::codes;
use etcdsh_base::concurrent::{join_all, try_join_all};
use etcdsh_client::profile::{Profile, ProfileDraft, SettingList, check_ssh_destination};
use etcdsh_host::discovery::{DiscoveryError, EtcdStarter, FoundEtcd, NodeEtcds, is_enabled};
use etcdsh_host::with_container_lookup;
use etcdsh_observe::call::data_source::ClusterFailure;
use etcdsh_observe::unreachable_cluster::is_no_response;

use super::prelude::*;
use members::{HostCheck, InitMemberRow, describe_member, explain_new_peer_urls, test_host};
use omissions::{explain_omitted_endpoint, explain_omitted_member, explain_unused_node};
use survey::{ClusterSurvey, MemberSearch, ask_endpoint};
use target::{ProfileTarget, list_flag_settings};
use tls_files::ProfileTls;

args! {
    pub struct Args(
        /// Name of the profile; by default local, the host in `--ssh`, or the namespace in `--statefulset`.
        name: Option<String>,
    ) {
        /// Node to examine instead of this host, as USER@HOST. Name further nodes if ssh cannot reach them at the
        /// hosts of their peer URLs.
        ssh: Vec<String>,
        /// User for ssh on the other members' hosts; by default the one in `--ssh`, or in the SSH configuration.
        ssh_user: Option<String>,
        /// The etcd to use if the node has several: its member name, unit, manifest or process ID.
        member: Option<String>,
        /// Docker container of a member, if the node has several clusters, or another etcd as well.
        container: Option<String>,
        /// With `--ssh`, copy a client certificate and its private key to this host.
        copy_key: bool,
        /// StatefulSet to examine with kubectl, as NAMESPACE/NAME.
        statefulset: Option<String>,
        /// With `--statefulset`, the context of kubectl; by default the current one.
        context: Option<String>,
        /// With `--statefulset`, the image of the pods that reach its volumes; by default
        /// docker.io/library/debian:12-slim.
        access_image: Option<String>,
        /// With `--statefulset`, the Secret that has a client certificate in tls.crt and tls.key; by default that of
        /// the pods.
        tls_secret: Option<String>,
        /// With `--statefulset`, the Secret that has the password of root, as NAME/KEY; by default that of the pods.
        password_secret: Option<String>,
        /// Write the cluster ID into the profile, so that other clusters are refused. A restore changes the ID.
        pin_cluster_id: bool,
        /// Replace the endpoints, TLS files and hosts of an existing profile. Its other settings stay.
        force: bool,
        /// Show the profile without writing it.
        dry_run: bool,
    }
}

record! {
    /// A new profile, and the result of testing it.
    pub struct ProfileInitReport {
        /// What was written, and what to do next.
        #[serde(serialize_with = "etcdsh_base::value::serialize_message")]
        summary: String,
        /// False if the profile is incomplete or was rejected. A cluster that is down does not make it false.
        #[role(Verdict)]
        ok: bool,
        /// Name of the profile.
        #[role(Detail)]
        name: String,
        /// Configuration file of the profile.
        #[role(Detail)]
        file: PathBuf,
        /// The profile as TOML; null unless this is a dry run.
        value: Option<String>,
        /// The members and their hosts.
        members: Vec<InitMemberRow>,
        /// True if the profile was written; false for a dry run.
        #[role(Detail)]
        changed: bool,
        /// True if this is a dry run that has found something to change.
        #[role(Detail)]
        would_change: bool,
    }
}

pub(crate) struct ProfileInit;

impl Operation for ProfileInit {
    const SPEC: OperationSpec = OperationSpec {
        name: "profile init",
        summary: "Find a cluster, and write a profile to connect to it.",
        details: "The command finds etcd's unit, static pod, process or Docker container on this host or on a node, \
                  and writes the endpoints, the TLS files and `hosts` to config.toml. It logs in to the host of each \
                  other member with ssh, and then tests the profile. The cluster may be down, and nothing on its hosts \
                  is changed.\n\n\
                  With `--statefulset`, the command reads the pods with kubectl instead. Commands then reach the \
                  members through port forwards, and read certificates and the password from their Secrets. The result \
                  names what would prevent a repair.\n\n\
                  The first profile becomes the default. Connection flags such as `--cert` or `--user` are written to \
                  the profile, but a password is not.",
        search: &[
            "config",
            "setup",
            "discover",
            "kubeadm",
            "k3s",
            "rke2",
            "kubespray",
            "hosts",
            "bitnami",
            "helm",
            "docker",
            "compose",
            "configure",
            "statefulset",
        ],
        target: OperationTarget::Settings(&[]),
        discovery: DiscoveryUse::Never,
        examples: &[
            example!("Write a profile on an etcd node"),
            example!("Show the profile without writing it", dry_run = true),
            example!("Write a profile on a workstation", name = "prod", ssh = &["root@node1"], copy_key = true),
            example!("Write a profile for one of several clusters in Docker", container = "milvus-etcd"),
            example!("Write a profile for a StatefulSet", statefulset = "db/etcd"),
        ],
        value_names: &[
            ("ssh", "USER@HOST,…"),
            ("ssh_user", "USER"),
            ("container", "NAME"),
            ("statefulset", "NAMESPACE/NAME"),
            ("access_image", "IMAGE"),
            ("tls_secret", "NAME"),
            ("password_secret", "NAME/KEY"),
        ],
        ..changes(Capability::Files)
    };
    type Args = Args;
    type Report = ProfileInitReport;

    async fn run(ctx: &CallContext<'_>, args: Args) -> Result<ProfileInitReport> {
        // The files are written without a pause, so Ctrl-C cannot come between them.
        ctx.run_cancellable(Box::pin(init_profile(ctx, &args))).await
    }
}

async fn init_profile(ctx: &CallContext<'_>, args: &Args) -> Result<ProfileInitReport> {
    statefulset::check_arguments(ctx, args)?;
    let target = ProfileTarget::choose(ctx, args)?;
    let tested = match &args.statefulset {
        Some(set) => statefulset::draft_profile(ctx, args, &target, set).await?,
        None => draft_for_nodes(ctx, args, &target).await?,
    };
    save_profile(ctx, args, tested)
}

/// A profile that is ready to be written.
struct TestedProfile {
    draft: ProfileDraft,
    members: Vec<InitMemberRow>,
    /// How the endpoints have responded.
    connected: Result<String, String>,
    /// True if a member was left out.
    is_omitted: bool,
    advice: Vec<String>,
    /// The certificates that are copied from a node.
    tls: Option<ProfileTls>,
}

async fn draft_for_nodes(ctx: &CallContext<'_>, args: &Args, target: &ProfileTarget) -> Result<TestedProfile> {
    let caller = ctx.require_settings()?;
    let mut nodes = examine_nodes(ctx, args).await?;
    let first = &choose_first_etcd(args, &mut nodes)?;
    if let Some(node) = nodes.first_mut() {
        node.keep_cluster_of(first);
    }

    let mut connection = target.build_connection(ctx, args)?;
    let directory = target.file.with_file_name(format!("{}.tls", target.name));
    let tls = ProfileTls::prepare(ctx, args, first, connection.tls, &directory).await?;
    connection.tls = tls.current.clone();

    let login = args.ssh.first().and_then(|host| Some(host.trim_start_matches("ssh://").rsplit_once('@')?.0));
    let ssh_user = args.ssh_user.as_deref().or(login);
    let survey = MemberSearch { ctx, nodes: &nodes, first, ssh_user, connection: &connection }.survey_cluster().await?;

    let (mut members, hosts): (Vec<_>, Vec<_>) =
        survey.members.iter().map(|member| describe_member(&survey, first, member)).unzip();
    let is_omitted =
        members.iter().zip(&hosts).any(|(row, entry)| row.state == HostCheck::OtherCluster && entry.is_none());
    let mut advice = Vec::new();
    for ((member, finding), entry) in survey.members.iter().zip(&hosts) {
        if entry.is_none() {
            advice.extend(explain_omitted_member(first, member, finding));
        } else if caller.find_flag("endpoints").is_none() {
            advice.extend(explain_omitted_endpoint(member, finding));
        }
    }
    advice.extend(nodes.iter().filter_map(|node| explain_unused_node(&survey, node)));
    advice.extend(explain_new_peer_urls(&survey));

    let mut settings = list_cluster_settings(caller, args, first, &survey, &members)?;
    settings.extend(tls.settings.clone());
    let hosts = hosts.into_iter().flatten().collect();
    let draft = ProfileDraft { name: target.name.clone(), is_default: false, common: Vec::new(), settings, hosts };

    let profile = draft.edit_file(&target.file)?.resolve_profile(ctx.caller_dirs())?.enable_read_only_hosts();
    let mut profile = with_container_lookup(profile, ctx.caller_dirs());
    try_join_all(members.iter_mut().map(|row| test_host(ctx, &profile, &survey, row))).await?;
    if !args.ssh.is_empty() {
        profile.tls = connection.tls;
    }
    add_given_password(ctx, &mut profile)?;
    let connected = if !tls.lacks_key {
        test_connection(&profile, survey.cluster_id, &members).await
    } else if args.copy_key {
        Ok("a dry run copies no key, so the connection was not tested".to_owned())
    } else {
        Err("etcd requires a client certificate: repeat the command with `--force`, and with `--copy-key` or \
             your own `--cert` and `--key`"
            .to_owned())
    };

    advice.extend(list_advice(first, &survey, &members));
    Ok(TestedProfile { draft, members, connected, is_omitted, advice, tls: Some(tls) })
}

/// Chooses the etcd at which the search begins, and puts its node first.
fn choose_first_etcd(args: &Args, nodes: &mut [NodeEtcds]) -> Result<FoundEtcd> {
    // The first node in `--ssh` may be the one that was reinstalled.
    nodes.sort_by_key(NodeEtcds::is_empty);
    if let Some(name) = &args.container {
        nodes.sort_by_key(|node| node.choose_container(name).is_err());
    }

    let node = nodes.first_mut().ok_or(DiscoveryError::Disabled)?;
    let first = match &args.container {
        Some(name) => node.choose_container(name)?.clone(),
        None => node.choose(args.member.as_deref())?.clone(),
    };
    Ok(first)
}

/// Adds a password from `--user`, for the test of the profile.
fn add_given_password(ctx: &CallContext<'_>, profile: &mut Profile) -> Result<()> {
    let caller = ctx.require_settings()?;
    if caller.find_flag("user").is_some() && caller.user.is_some() && profile.lacks_password {
        profile.user.clone_from(&caller.user);
        profile.lacks_password = false;
        ctx.warn(
            "the password is not written to the profile; set ETCDCTL_PASSWORD, or use `--password-file`".to_owned(),
        );
    }
    Ok(())
}

fn save_profile(ctx: &CallContext<'_>, args: &Args, tested: TestedProfile) -> Result<ProfileInitReport> {
    let TestedProfile { mut draft, members, connected, is_omitted, advice, tls } = tested;
    let caller = ctx.require_settings()?;

    // The file may have changed while the hosts were examined.
    let target = ProfileTarget::choose(ctx, args)?;
    draft.is_default = target.is_first;
    if !args.dry_run {
        let edited = draft.edit_file(&target.file)?;
        if let Some(tls) = tls {
            tls.save_copies()?;
        }
        edited.save()?;
        target.warn_of_hidden_settings(ctx, caller);
    }

    let is_incomplete = |row: &InitMemberRow| matches!(row.state, HostCheck::Unreachable | HostCheck::Failed);
    let ok = connected.is_ok() && !is_omitted && !members.iter().any(is_incomplete);

    let place = format!("the profile {} to {}", target.name, target.file.display());
    let written = if !args.dry_run {
        format!("wrote {place}; {}", target.describe_use(caller))
    } else if target.exists && !args.force {
        format!("dry run: only `--force` would write {place}")
    } else {
        format!("dry run: would write {place}")
    };

    let mut lines = vec![written, connected.unwrap_or_else(|problem| problem)];
    lines.extend(advice);
    lines.push("to be asked before destructive changes, add confirm = true to the profile".to_owned());
    if !draft.hosts.is_empty()
        && let Some(suggestion) = target.suggest_default(caller)
    {
        lines.push(suggestion);
    }

    let summary = lines.join("\n");
    let value = args.dry_run.then(|| draft.to_text());
    Ok(ProfileInitReport {
        summary,
        ok,
        name: target.name,
        file: target.file,
        value,
        members,
        changed: !args.dry_run,
        would_change: args.dry_run,
    })
}

/// Examines the nodes in `--ssh`, or else this host if that is allowed.
async fn examine_nodes(ctx: &CallContext<'_>, args: &Args) -> Result<Vec<NodeEtcds>> {
    let hosts: Vec<_> = args.ssh.iter().flat_map(|hosts| hosts.split(',')).collect();
    let named = hosts.iter().map(|host| ("ssh", *host)).chain(args.ssh_user.as_deref().map(|user| ("ssh_user", user)));
    for (argument, word) in named {
        let help = "use USER@HOST, a host name, or a name from the SSH configuration";
        check_ssh_destination(word.to_owned())
            .map_err(|_| BadArgument::invalid(argument, "is not valid for ssh", help))?;
    }
    if hosts.is_empty() && args.copy_key {
        return Err(
            BadArgument::invalid("copy_key", "needs `--ssh`", "omit it: on a node, the key is used in place").into()
        );
    }

    if args.container.is_some() && args.member.is_some() {
        return Err(BadArgument::invalid("member", "cannot be combined with `--container`", "omit one of them").into());
    }

    let destinations = if hosts.is_empty() && is_enabled(ctx.caller_dirs()) {
        vec![None]
    } else {
        hosts.into_iter().map(Some).collect()
    };
    let examine = |host| NodeEtcds::examine_with_containers(ctx, host, ctx.limits());
    let mut nodes = try_join_all(destinations.into_iter().map(examine)).await?;

    if args.container.is_some() {
        try_join_all(nodes.iter_mut().map(|node| node.add_containers(ctx))).await?;
    }
    Ok(nodes)
}

/// Returns the caller's flags, with the endpoints and the cluster ID where those do not give them.
fn list_cluster_settings(
    caller: &Profile,
    args: &Args,
    first: &FoundEtcd,
    survey: &ClusterSurvey,
    members: &[InitMemberRow],
) -> Result<SettingList> {
    let mut settings = list_flag_settings(caller);
    if caller.find_flag("endpoints").is_none() {
        let endpoints: Vec<_> = members.iter().filter_map(|row| Some(row.endpoint.as_ref()?.to_string())).collect();
        if endpoints.is_empty() {
            return Err(first.explain_missing_endpoint().into());
        }
        settings.insert(0, ("endpoints", endpoints.into()));
    }

    if args.pin_cluster_id && caller.find_flag("cluster_id").is_none() {
        let unknown = BadArgument::invalid("pin_cluster_id", "needs a member that has data", "omit this argument");
        settings.push(("cluster_id", survey.cluster_id.ok_or(unknown)?.to_string().into()));
    }
    Ok(settings)
}

/// Describes how the endpoints respond. A member that is down is not a fault of the profile.
async fn test_connection(
    profile: &Profile,
    found: Option<ClusterId>,
    members: &[InitMemberRow],
) -> Result<String, String> {
    let responses = join_all(profile.endpoints.iter().map(|endpoint| ask_endpoint(profile, endpoint))).await;
    let mut responding = 0;
    for (endpoint, response) in profile.endpoints.iter().zip(responses) {
        let is_reported =
            |row: &InitMemberRow| row.endpoint.as_ref() == Some(endpoint) && row.state == HostCheck::OtherCluster;
        match response.map(|list| list.cluster_id) {
            Ok(id) if profile.cluster_id.or(found).is_none_or(|expected| expected == id) => responding += 1,
            Ok(_) if members.iter().any(is_reported) => {}
            Ok(id) => {
                return Err(format!(
                    "{endpoint} belongs to another cluster, {id}; check `endpoints` and `cluster_id` in the profile"
                ));
            }
            Err(error) if error.code() == codes::NOT_FOR_LEARNERS => responding += 1,
            Err(error) if is_no_response(&error) || error.code() == codes::NO_LEADER => {}
            Err(error) if [codes::TLS_FILE_EXPIRED, codes::TLS_EXPIRED].contains(&error.code()) => {
                return Ok("a certificate has expired or is not valid yet; `doctor` shows what to do".to_owned());
            }
            Err(error) => return Err(ClusterFailure::from_error(&error).message),
        }
    }

    let count = format!("{responding} of {} endpoints responded", profile.endpoints.len());
    if responding == profile.endpoints.len() {
        return Ok(count);
    }
    Ok(format!("{count}; `health` shows the state of each member, and what to do"))
}

fn list_advice(first: &FoundEtcd, survey: &ClusterSurvey, members: &[InitMemberRow]) -> Vec<String> {
    let mut advice = Vec::new();
    if matches!(first.starter, EtcdStarter::K3s { .. }) {
        advice.push(
            "k3s embeds etcd in its own process, so only checks use `hosts`; for a repair, `cluster recover --dry-run` lists the steps",
        );
    }
    if members.iter().any(|row| row.state == HostCheck::Unreachable) {
        advice.push(
            "unreachable hosts are assumed to be set up like the first node; make ssh work without a prompt, if \
             needed with `--ssh-user`, and repeat the command with `--force`",
        );
    }

    if survey.cluster_id.is_none() {
        advice.push(
            "no data of the cluster could be read, so the members come from --initial-cluster; if one is missing, use \
             a node that still has the cluster's data",
        );
    } else if members.len() == 1 && !first.has_private_peers() {
        advice.push(
            "this etcd knows no other member; if it has lost its data, use a node that still has the cluster's data",
        );
    }

    let mut advice: Vec<_> = advice.into_iter().map(str::to_owned).collect();
    let separate = survey.list_separate();
    if separate.len() > 1 {
        advice.push(format!(
            "{} are separate etcds with the same member ID, each with its own data; `cluster recover --dry-run` \
             shows what each one holds, and how to join them",
            etcdsh_base::screen::join_with_and(&separate)
        ));
    }
    advice
}
