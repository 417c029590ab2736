//! The names that nearly every file of the backup layer needs.

pub(crate) use std::collections::{BTreeMap, BTreeSet};
pub(crate) use std::path::{Path, PathBuf};
pub(crate) use std::sync::Arc;
pub(crate) use std::time::{Duration, Instant};

pub(crate) use serde::{Deserialize, Serialize};

pub(crate) use crate::{BackupLocation, BackupRepository};
pub(crate) use etcdsh_base::args::BadArgument;
pub(crate) use etcdsh_base::codes;
pub(crate) use etcdsh_base::error::{Error, ErrorInfo, Result, SendState};
pub(crate) use etcdsh_base::id::{ClusterId, LeaseId, Revision};
pub(crate) use etcdsh_base::units::{ByteSize, ElapsedTime, UtcTimestamp, format_seconds, quote_argument};
pub(crate) use etcdsh_client::location::{Location, StoredFile};
pub(crate) use etcdsh_observe::call::context::CallContext;

pub(crate) const MILLISECOND: i64 = 1_000_000;
pub(crate) const SECOND: i64 = 1_000 * MILLISECOND;
pub(crate) const HOUR: i64 = 3_600 * SECOND;
