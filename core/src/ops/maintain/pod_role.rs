//! How the pods log in to object storage: with access keys from a Secret, or with the role of a service account.

use etcdsh_base::caller_dirs::{CallerDirs, is_bucket_url};
use etcdsh_base::event::StepOutcome::Skipped;
use etcdsh_client::profile::{CredentialSource, ObjectStorageSettings, Profile};
use serde_json::{Value as Json, json};

use super::cronjob::{CronjobRequest, merge_fields};
use super::pod_storage::resolve_storage;
use super::{Args, MaintainStep};
use crate::ops::prelude::*;

/// EKS gives the pods of a service account with this annotation a web identity.
const ROLE_ANNOTATION: &str = "eks.amazonaws.com/role-arn";

pub(super) struct PodCredentials {
    /// The backup locations in object storage, with the settings that the pods get.
    pub(super) stores: Vec<(PathBuf, ObjectStorageSettings)>,
    /// The role of a new service account.
    role_arn: Option<String>,
}

impl PodCredentials {
    pub(super) fn choose(args: &Args, profile: &Profile, dirs: &CallerDirs) -> Result<Self> {
        if let Some(arn) = &args.role_arn {
            if args.service_account.is_some() {
                let help = "omit this argument; an existing service account has its own role";
                return Err(
                    BadArgument::invalid("role_arn", "cannot be combined with `--service-account`", help).into()
                );
            }
            if !arn.starts_with("arn:") || !arn.contains(":role/") {
                let help = "write it as arn:aws:iam::ACCOUNT:role/NAME";
                return Err(BadArgument::invalid("role_arn", "is not the ARN of a role", help).into());
            }
        }

        let has_role = args.role_arn.is_some() || args.service_account.is_some();
        let mut stores = Vec::new();
        for url in profile.backups.iter().chain(&profile.backups_also).filter(|location| is_bucket_url(location)) {
            stores.push((url.clone(), resolve_storage(url, profile, has_role, dirs)?));
        }

        let mut credentials = PodCredentials { stores, role_arn: None };
        if credentials.uses(CredentialSource::WebIdentity) {
            credentials.role_arn = args.role_arn.clone().or_else(|| dirs.variables.read("AWS_ROLE_ARN"));
        } else if args.role_arn.is_some() {
            let help = "pass `--backups s3://BUCKET/PREFIX`, and do not set credentials = \"metadata\" for it";
            return Err(BadArgument::invalid("role_arn", "applies to no backup location", help).into());
        }
        Ok(credentials)
    }

    fn uses(&self, source: CredentialSource) -> bool {
        self.stores.iter().any(|(_, settings)| settings.credentials == source)
    }

    /// Lists the locations for which only a pod can get credentials.
    pub(super) fn list_role_locations(&self) -> Vec<&PathBuf> {
        let with_role = self.stores.iter().filter(|(_, settings)| settings.credentials != CredentialSource::Keys);
        with_role.map(|(url, _)| url).collect()
    }

    pub(super) fn list_skipped_checks(&self) -> Vec<MaintainStep> {
        let skip = |url: &PathBuf| {
            let why = format!("only a pod has the role for {}, so check the first job", url.display());
            MaintainStep::new("bucket", Skipped, why, Instant::now())
        };
        self.list_role_locations().into_iter().map(skip).collect()
    }
}

impl CronjobRequest<'_> {
    fn has_own_account(&self) -> bool {
        self.args.service_account.is_none() && !self.credentials.list_role_locations().is_empty()
    }

    pub(super) fn service_account(&self) -> Option<&String> {
        if self.has_own_account() { Some(&self.name) } else { self.args.service_account.as_ref() }
    }

    pub(super) fn build_service_account(&self) -> Option<Json> {
        if !self.has_own_account() {
            return None;
        }

        let mut metadata = self.build_metadata(&self.name);
        if let Some(arn) = &self.credentials.role_arn {
            metadata = merge_fields(metadata, &json!({"annotations": {ROLE_ANNOTATION: arn}}));
        }
        Some(json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": metadata}))
    }

    /// Returns the `envFrom` of a container.
    pub(super) fn list_key_sources(&self) -> Vec<Json> {
        if !self.credentials.uses(CredentialSource::Keys) {
            return Vec::new();
        }
        vec![json!({"secretRef": {"name": self.name, "optional": true}})]
    }

    /// Lists what the user has to provide outside the manifest.
    pub(super) fn list_credential_notes(&self) -> Vec<String> {
        let CronjobRequest { name, namespace, credentials, .. } = self;
        let mut notes = Vec::new();
        if credentials.uses(CredentialSource::Keys) {
            notes.push(format!(
                "create the Secret {name} in {namespace}: the pods read AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY \
                 from it. For a cloud role instead, pass `--role-arn` or `--service-account`"
            ));
        }
        if !self.has_own_account() {
            return notes;
        }

        notes.push(if credentials.role_arn.is_some() {
            format!("the trust policy of the role has to allow system:serviceaccount:{namespace}:{name}")
        } else if credentials.uses(CredentialSource::WebIdentity) {
            format!("the service account {name} has no role yet: pass `--role-arn`, or annotate it with {ROLE_ANNOTATION}")
        } else {
            format!("associate a role with the service account {name} in {namespace}, unless the pods get that of their node")
        });
        notes
    }
}
