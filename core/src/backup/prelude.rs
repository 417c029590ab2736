//! The names that nearly every file of the backup layer needs.

pub(super) use std::collections::{BTreeMap, BTreeSet};
pub(super) use std::path::{Path, PathBuf};
pub(super) use std::sync::Arc;
pub(super) use std::time::{Duration, Instant};

pub(super) use serde::{Deserialize, Serialize};

pub(super) use super::{BackupLocation, BackupRepository};
pub(super) use crate::args::BadArgument;
pub(super) use crate::codes;
pub(super) use crate::context::CallContext;
pub(super) use crate::error::{Error, ErrorInfo, Result, SendState};
pub(super) use crate::id::{ClusterId, LeaseId, Revision};
pub(super) use crate::location::{Location, StoredFile};
pub(super) use crate::units::{ByteSize, ElapsedTime, UtcTimestamp, format_seconds, quote_argument};

pub(super) const MILLISECOND: i64 = 1_000_000;
pub(super) const SECOND: i64 = 1_000 * MILLISECOND;
pub(super) const HOUR: i64 = 3_600 * SECOND;
