//! Settings of a profile for monitoring: the folder with the backups, and the addresses of the members' metrics. Like `hosts` they
//! describe one cluster, so no flag or variable sets them.

use std::collections::BTreeMap;
use std::path::PathBuf;

use crate::args::BadArgument;
use crate::endpoint::Endpoint;
use crate::value::Value;

/// Setting with the folder of the backups.
pub(super) const BACKUPS: &str = "backups";
/// Setting with the addresses of the metrics.
pub(super) const METRICS: &str = "metrics";

/// Reads the folder of the backups.
pub(super) fn read_backups(value: &Value, absolute: &dyn Fn(&str) -> PathBuf) -> Result<PathBuf, BadArgument> {
    match value.as_text() {
        Some(path) if !path.is_empty() => Ok(absolute(path)),
        _ => Err(BadArgument::invalid(BACKUPS, "is not a folder", "set it to a path, such as \"/backup/etcd\"")),
    }
}

/// Reads the addresses of the metrics: a record of member names and URLs.
pub(super) fn read_metrics(value: &Value) -> Result<BTreeMap<String, Endpoint>, BadArgument> {
    let help = "set it to a record of member names and URLs, such as { infra1 = \"http://10.0.0.1:2381\" }";
    let members = value.as_record().ok_or_else(|| BadArgument::invalid(METRICS, "is not a record", help))?;
    let read = |(name, url): (&str, &Value)| {
        let url = url.as_text().ok_or_else(|| BadArgument::invalid(METRICS, format!("has no URL for {name}"), help))?;
        let url = url.trim_end_matches('/').trim_end_matches("/metrics");
        let endpoint = Endpoint::parse(url, false).map_err(|error| error.for_argument(METRICS))?;
        Ok((name.to_owned(), endpoint))
    };
    members.iter().map(read).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::value::Record;

    #[test]
    fn addresses_of_metrics_are_endpoints_by_member() {
        let members = |url: &str| Value::Record([("infra1", Value::from(url))].into_iter().collect::<Record>());
        for url in ["http://10.0.0.1:2381", "10.0.0.1:2381", "http://10.0.0.1:2381/metrics"] {
            let read = read_metrics(&members(url)).unwrap();
            assert_eq!(read.get("infra1").unwrap().to_string(), "http://10.0.0.1:2381", "{url}");
        }
        assert!(read_metrics(&members("http://10.0.0.1:no")).is_err() && read_metrics(&"http://a:1".into()).is_err());
    }
}
