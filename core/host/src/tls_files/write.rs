//! Replaces a certificate in a file. The options of the commands also exist on macOS, where a profile may have its
//! files.

use etcdsh_base::caller::CallerContext;
use etcdsh_base::error::{ErrorInfo, Result};
use etcdsh_base::units::escape_word;
use etcdsh_client::rpc::CertificateFacts;
use etcdsh_client::signing::replace_in_pem;
use zeroize::Zeroizing;

use super::TlsHost;

impl TlsHost {
    /// Tries all of a replacement but the rename.
    pub async fn precheck_replacement(&self, ctx: &CallerContext<'_>, path: &str) -> Result<()> {
        let part = self.0.stage_file(ctx, path, b"").await?;
        self.0.run_action(&["rm", "-f", "--", &part]).await?;
        Ok(())
    }

    /// Replaces the certificate with the fingerprint `old` by a rename, and keeps a copy of the file. Returns false if
    /// the file has the new certificate already.
    pub async fn replace_certificate(
        &self,
        ctx: &CallerContext<'_>,
        path: &str,
        backup: &str,
        old: &str,
        new: &CertificateFacts,
    ) -> Result<bool> {
        let before = self.read_bytes(ctx, path).await?;
        let Some(after) = replace_in_pem(&before, old, new).map(Zeroizing::new) else {
            if CertificateFacts::parse_pem(&String::from_utf8_lossy(&before)).contains(new) {
                return Ok(false);
            }
            return Err(ReplacementError::Changed { path: escape_word(path), place: self.machine_name() }.into());
        };

        self.0.swap_file(ctx, path, Some(backup), &after).await?;
        Ok(true)
    }

    /// Lists all hard links of a file, itself included. Those that are not found below its top directory or `/etc` are
    /// none.
    pub async fn list_hard_links(&self, ctx: &CallerContext<'_>, path: &str) -> Result<Vec<Option<String>>> {
        let listed = self.0.read_output(ctx, &["ls", "-ln", "--", path]).await?;
        let count = listed.split_whitespace().nth(1).and_then(|count| count.parse().ok()).unwrap_or(1_u16).into();

        let mut links = vec![Some(path.to_owned())];
        let above = std::path::Path::new(path)
            .ancestors()
            .skip(1)
            .filter_map(|directory| directory.to_str())
            .filter(|directory| *directory != "/");
        for directory in above.chain(["/etc"]) {
            if links.len() >= count {
                break;
            }

            let found = self.query(ctx, &["find", directory, "-xdev", "-samefile", path]).await.unwrap_or_default();
            links.extend(found.lines().map(|link| Some(link.to_owned())));
            links.sort();
            links.dedup();
        }

        links.resize(count, None);
        Ok(links)
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
pub(super) enum ReplacementError {
    #[error("{path} on {place} was changed after the plan was made")]
    #[info(code = "disk_changed")]
    #[help("run the command again")]
    Changed { path: String, place: String },
}
