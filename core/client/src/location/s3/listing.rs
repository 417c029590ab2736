//! Lists objects and their versions. The library's listing omits the storage class, and fails on the first key that is
//! not a valid path.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use chrono::DateTime;
use http::Method;

use super::error::{S3Action, S3Problem};
use super::xml::{find_text, list_elements};
use super::{Bucket, encode, is_archive_class, to_prefix, to_timestamp};
use crate::error::Result;
use crate::location::{Listing, PROBE_PREFIX, StoredFile};

/// The most entries that S3 returns for one request.
const PAGE_SIZE: usize = 1_000;

impl Bucket {
    /// Returns the first `limit` files whose names sort after `after`, and the directories seen on the way.
    pub(in crate::location) async fn list(&self, address: &Path, after: Option<&str>, limit: usize) -> Result<Listing> {
        let prefix = to_prefix(address)?;
        let invalid = |problem| self.report(S3Action::List, address, S3Problem::InvalidResponse(problem));
        let mut files = BTreeMap::new();
        let mut directories = BTreeSet::new();
        let mut tokens = BTreeSet::new();
        let start = after.map(|name| format!("&start-after={}", encode(&format!("{prefix}{name}"))));
        let mut position = format!("&max-keys={}{}", limit.min(PAGE_SIZE), start.unwrap_or_default());

        // Directories and skipped keys count towards the size of a page, so even a small limit may need further pages.
        while files.len() < limit {
            let query = format!("?delimiter=%2F&list-type=2&prefix={}{position}", encode(&prefix));
            let page = self.send_request(Method::GET, &query).await;
            let page = page.map_err(|error| self.explain(S3Action::List, address, &error))?;

            for file in self.read_files(&page, &prefix).ok_or_else(|| invalid("expected a list of objects"))? {
                if after.is_none_or(|after| file.name.as_str() > after) {
                    files.insert(file.name.clone(), file);
                }
            }
            for entry in list_elements(&page, "CommonPrefixes") {
                let key = find_text(entry, "Prefix").unwrap_or_default();
                if let Some(name) = to_name(key.strip_suffix('/').unwrap_or(&key), &prefix) {
                    directories.insert(name);
                }
            }

            let is_truncated = find_text(&page, "IsTruncated").map(|text| text == "true");
            let token = find_text(&page, "NextContinuationToken").filter(|token| !token.is_empty());
            if !is_truncated.unwrap_or(token.is_some()) || files.len() >= limit {
                break;
            }
            let Some(token) = token.filter(|token| !tokens.contains(token)) else {
                return Err(invalid("the list is truncated, but has no new continuation token"));
            };
            // Some servers use the last key as the token, and send U+FFFD for a control character in it. Continuing
            // after that character would skip valid keys.
            position = format!("&continuation-token={}", encode(&token.replace(char::REPLACEMENT_CHARACTER, "\u{1f}")));
            tokens.insert(token);
        }

        Ok(Listing { files: files.into_values().take(limit).collect(), directories: directories.into_iter().collect() })
    }

    /// Returns the files on a page, or `None` if the page is malformed.
    fn read_files(&self, page: &str, prefix: &str) -> Option<Vec<StoredFile>> {
        let entries = list_elements(page, "Contents");
        let is_complete = ["<Contents>", "</Contents>"].iter().all(|tag| page.matches(tag).count() == entries.len());
        // Some servers name the root element after the version of the request.
        if !is_complete || !(page.contains("</ListBucket") || page.contains("</ListObjects")) {
            return None;
        }

        let mut files = Vec::new();
        for entry in entries {
            let Some(name) = to_name(&find_text(entry, "Key")?, prefix) else { continue };
            let modified = DateTime::parse_from_rfc3339(find_text(entry, "LastModified")?.trim()).ok()?.to_utc();
            files.push(StoredFile {
                name,
                size: find_text(entry, "Size")?.trim().parse().ok()?,
                modified: to_timestamp(modified),
                version: self.format_version(find_text(entry, "ETag").as_deref(), modified),
                is_archived: find_text(entry, "StorageClass").is_some_and(|class| is_archive_class(&class)),
            });
        }
        Some(files)
    }

    /// Counts the versions that delete markers hide, among the first 1,000 entries at any depth below an address.
    pub(in crate::location) async fn count_deleted_versions(&self, address: &Path) -> Result<usize> {
        let query = format!("?prefix={}&versions=", encode(&to_prefix(address)?));
        let page = match self.send_request(Method::GET, &query).await {
            Ok(page) => page,
            Err(error) => {
                return match self.classify_error(S3Action::ListVersions, &error) {
                    problem @ (S3Problem::Unreachable(_) | S3Problem::Tls(_) | S3Problem::BucketMissing) => {
                        Err(self.report(S3Action::ListVersions, address, problem))
                    }
                    // The request was denied, or the server has no versions.
                    _ => Ok(0),
                };
            }
        };

        let is_latest = |entry: &&str| find_text(entry, "IsLatest").as_deref() == Some("true");
        let markers = list_elements(&page, "DeleteMarker").into_iter().filter(is_latest);
        let deleted: BTreeSet<_> = markers.filter_map(|entry| find_text(entry, "Key")).collect();
        let keys = list_elements(&page, "Version").into_iter().filter_map(|entry| find_text(entry, "Key"));
        Ok(keys.filter(|key| deleted.contains(key) && !key.contains(PROBE_PREFIX)).count())
    }
}

/// Returns the name of a key directly below a prefix, unless no path can address it. That includes the empty object
/// that some tools create for a directory.
fn to_name(key: &str, prefix: &str) -> Option<String> {
    let name = key.strip_prefix(prefix)?;
    let is_invalid =
        |character: char| character.is_control() || ['/', char::REPLACEMENT_CHARACTER].contains(&character);
    if ["", ".", ".."].contains(&name) || name.contains(is_invalid) {
        return None;
    }
    Some(name.to_owned())
}
