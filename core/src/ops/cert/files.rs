//! The TLS files of a cluster and of its profile, and the replacements that are planned in them.

use etcdsh_base::codes;
use etcdsh_change::actions::certificates::find_tls_host;
use etcdsh_change::actions::{CheckCertificates, ReplaceCertificate};
use etcdsh_change::engine::submit::check_identity;
use etcdsh_change::plan::hosts::NoHostDriver;
use etcdsh_change::{PlanStep, add_resume_inputs};
use etcdsh_client::rpc::CertificateFacts;
use etcdsh_host::tls_files::{HostTlsFile, TlsFiles, TlsHost, TlsRole, TlsSource};
use etcdsh_host::{HostProcessState, MemberDriver};
use etcdsh_observe::diagnosis::facts::certificates::gather_tls_files;
use etcdsh_observe::diagnosis::facts::{ClusterFacts, client_port, parse_peer_urls};

use super::error::RenewalError;
use crate::ops::member::host_selection::describe_unobserved;
use crate::ops::prelude::*;

/// A file, with the member that uses it; none for the profile.
#[derive(Debug, Clone)]
pub(super) struct PlacedFile {
    pub(super) member: Option<String>,
    pub(super) host: TlsHost,
    pub(super) file: HostTlsFile,
}

impl PlacedFile {
    pub(super) fn describe(&self) -> String {
        format!("{} on {}", escape_word(&self.file.link), self.host.machine_name())
    }

    pub(super) fn is_at(&self, host: &TlsHost, path: &str) -> bool {
        self.file.path == path && self.host.machine_name() == host.machine_name()
    }
}

pub(in crate::ops) struct ClusterFiles {
    /// The cluster before the change.
    pub(super) facts: ClusterFacts,
    /// All files, as the planned steps leave them. Those of the profile come last.
    pub(super) files: Vec<PlacedFile>,
    pub(super) steps: Vec<PlanStep>,
    /// The file of each step, as it was before.
    pub(super) replaced: Vec<PlacedFile>,
    /// False as long as the expiry of a CA keeps all planned steps from improving a certificate.
    pub(super) has_gain: bool,
}

async fn read_own_files(ctx: &CallContext<'_>) -> Result<TlsFiles> {
    let host = TlsHost::local(ctx.caller_dirs());
    let predicted = ctx.list_predicted_files(&host);
    host.with_planned(predicted).read_profile_files(ctx, &ctx.require_cluster()?.profile().tls).await
}

impl ClusterFiles {
    pub(super) async fn read(ctx: &CallContext<'_>) -> Result<Self> {
        let profile = ctx.require_cluster()?.profile();
        let own = read_own_files(ctx).await?;
        if profile.hosts.is_none() {
            return Err(match own.owner {
                Some(owner) => RenewalError::Managed { owner }.into(),
                None => RenewalError::NoHosts.into(),
            });
        }

        // A driver that knows the owner needs no member list for that.
        if let Some(driver) = MemberDriver::list_in_profile(profile, ctx.caller_dirs())?.first()
            && let Ok(TlsSource::Platform(owner)) = driver.find_tls_source(ctx).await
        {
            return Err(RenewalError::Managed { owner }.into());
        }

        let mut facts = gather_tls_files(ctx).await?;
        check_identity(ctx, &facts.view)?;
        add_resume_inputs(&mut facts.view, ctx.resume_state());
        Self::collect(ctx, facts, &own)
    }

    /// Reads at least the files of the profile, for a change that does not depend on those of the members.
    pub(in crate::ops) async fn read_if_possible(ctx: &CallContext<'_>) -> Result<Self> {
        let error = match Box::pin(Self::read(ctx)).await {
            Ok(cluster) => return Ok(cluster),
            Err(error) => error,
        };
        ctx.check_cancelled()?;
        if ![codes::NO_HOST, codes::CERT_MANAGED].contains(&error.code()) {
            ctx.warn(format!("the members' TLS files were not compared: {}", error.to_single_line()));
        }

        let facts = ClusterFacts::from_view(&describe_unobserved(ctx.require_cluster()?));
        Self::collect(ctx, facts, &read_own_files(ctx).await?)
    }

    fn collect(ctx: &CallContext<'_>, facts: ClusterFacts, own: &TlsFiles) -> Result<Self> {
        let of_members =
            facts.each_member().filter_map(|(view, known)| Some((Some(&view.member.name), known.tls_files()?)));
        let mut files = Vec::new();
        for (member, tls) in of_members.chain([(None, own)]) {
            let host = find_tls_host(ctx, member.map(String::as_str))?;
            for file in &tls.files {
                files.push(PlacedFile { member: member.cloned(), host: host.clone(), file: file.clone() });
            }
        }
        Ok(ClusterFiles { facts, files, steps: Vec::new(), replaced: Vec::new(), has_gain: false })
    }

    /// Checks that the files of these members are known, and may be changed.
    pub(super) fn check_members(&self, names: &[String]) -> Result<()> {
        for (view, known) in self.facts.each_member().filter(|(view, _)| names.contains(&view.member.name)) {
            let member = view.member.display_name();
            match &known.tls {
                None if !self.facts.view.hosting.can_control(&view.member.name) => {
                    return Err(NoHostDriver { member }.into());
                }
                Some(Ok(TlsFiles { owner: Some(owner), .. })) => {
                    return Err(RenewalError::Managed { owner: *owner }.into());
                }
                Some(Err(why)) => return Err(RenewalError::Unread { place: member, why: why.clone() }.into()),
                Some(Ok(tls)) if tls.files.iter().any(|file| file.role.is_leaf()) => {}
                _ => return Err(RenewalError::NoFiles { member }.into()),
            }
        }
        Ok(())
    }

    /// Plans to replace a certificate in a file, unless that is planned already: members may share a file.
    pub(super) fn replace(
        &mut self,
        target: &PlacedFile,
        old: &CertificateFacts,
        new: &CertificateFacts,
        reason: String,
    ) {
        let path = &target.file.path;
        let same = self.files.iter_mut().filter(|placed| placed.is_at(&target.host, path));
        let copies: Vec<_> =
            same.flat_map(|placed| &mut placed.file.certificates).filter(|copy| *copy == old).collect();
        if copies.is_empty() {
            return;
        }
        for copy in copies {
            copy.clone_from(new);
        }

        let time = chrono::DateTime::from_timestamp_nanos(self.facts.now.0).format("%Y%m%dT%H%M%SZ");
        let action = ReplaceCertificate {
            member: target.member.clone(),
            path: path.clone(),
            backup: format!("{path}.before-{time}-{:.8}", old.fingerprint()),
            old: old.fingerprint(),
            new: new.fingerprint(),
            certificate: Some(Box::new(new.clone())),
        };
        self.steps.push(PlanStep { action: action.into(), reason });
        self.replaced.push(target.clone());
    }

    pub(super) fn list_files(&self) -> impl Iterator<Item = &PlacedFile> {
        self.files.iter().filter(|placed| placed.file.role != TlsRole::Kubernetes)
    }

    /// Returns whether another CA signs the peer certificates than the server certificates.
    pub(super) fn has_peer_ca(&self) -> bool {
        self.facts.members.iter().filter_map(|known| known.tls_files()).any(|tls| {
            let leaves = tls.find_leaf(TlsRole::Peer).zip(tls.find_leaf(TlsRole::Server));
            leaves.is_some_and(|(peer, server)| peer.issuer != server.issuer)
        })
    }

    pub(super) fn list_cas(&self) -> impl Iterator<Item = &CertificateFacts> {
        self.list_files().flat_map(|placed| placed.file.certificates.iter().skip(placed.file.role.is_leaf().into()))
    }

    /// Finds the version of the issuer that expires last.
    pub(super) fn find_issuer(&self, certificate: &CertificateFacts) -> Option<CertificateFacts> {
        let issuers = self.list_cas().filter(|ca| !ca.is_version_of(certificate) && certificate.is_signed_by(ca));
        issuers.max_by_key(|ca| ca.not_after).cloned()
    }

    /// Finds the CA above a certificate that expires first.
    pub(super) fn find_limiting_ca(&self, certificate: &CertificateFacts) -> Option<CertificateFacts> {
        Some(self.find_first_to_expire(self.find_issuer(certificate)?))
    }

    /// Returns a CA, or its issuer if that expires earlier.
    pub(super) fn find_first_to_expire(&self, ca: CertificateFacts) -> CertificateFacts {
        self.find_issuer(&ca).filter(|root| root.not_after < ca.not_after).unwrap_or(ca)
    }

    /// Lists the current time on this host and on those of the members.
    pub(super) fn list_clocks(&self) -> impl Iterator<Item = UtcTimestamp> {
        let facts = &self.facts;
        let offsets = facts.members.iter().filter_map(|known| Some(known.tls_files()?.clock_offset));
        offsets.chain([0]).map(|offset| UtcTimestamp(facts.now.0.saturating_add(offset)))
    }

    pub(super) fn is_replaced(&self, file: &PlacedFile) -> bool {
        self.replaced.iter().any(|placed| placed.is_at(&file.host, &file.file.path))
    }

    /// Returns the facts with the files as the planned steps leave them.
    pub(super) fn predict_facts(&self) -> ClusterFacts {
        let mut facts = self.facts.clone();
        let list = |member| {
            self.files.iter().filter(move |placed| placed.member.as_ref() == member).map(|placed| placed.file.clone())
        };
        for (member, known) in self.facts.view.members.iter().zip(&mut facts.members) {
            if let Some(Ok(tls)) = &mut known.tls {
                tls.files = list(Some(&member.member.name)).collect();
            }
        }

        for file in list(None) {
            let own = if file.role.is_ca() { &mut facts.authorities } else { &mut facts.own_certificates };
            *own = file.certificates;
        }
        facts
    }

    /// Returns the step that reads the ports of these members, after the plan has `started` some.
    pub(super) fn plan_check(
        &self,
        cluster: &Cluster,
        names: &[String],
        started: &[MemberId],
        ends_outage: bool,
    ) -> PlanStep {
        let facts = self.predict_facts();
        let view = &facts.view;
        let mut check = CheckCertificates::default();
        for (member, known) in facts.each_member() {
            let Member { id, name, peer_urls, .. } = &member.member;
            let runs = started.contains(id) || view.process_state(name) == Some(HostProcessState::Running);
            let peer_url = parse_peer_urls(member, peer_urls).into_iter().find(|url| url.uses_tls());

            let mut is_valid = true;
            for (role, url) in [(TlsRole::Server, client_port(cluster, member)), (TlsRole::Peer, peer_url)] {
                let Some(leaf) = known.tls_files().and_then(|tls| tls.find_leaf(role)) else { continue };
                is_valid &= leaf.is_valid_at(facts.now);
                check.known.push(leaf.fingerprint());
                if runs
                    && names.contains(name)
                    && let Some(url) = url
                {
                    check.ports.push((url, leaf.fingerprint()));
                }
            }

            if ends_outage && (member.is_serving() || runs && is_valid) {
                check.returning.push(*id);
            }
        }

        let returning_voters = view.voters().filter(|voter| check.returning.contains(&voter.member.id)).count();
        if returning_voters < view.quorum_size() {
            check.returning.clear();
        }
        PlanStep { action: check.into(), reason: "etcd reads its certificates for each new connection".to_owned() }
    }
}
