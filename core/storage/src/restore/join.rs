//! The data directory with which a new member joins a cluster, whatever its `initial-cluster` settings are. etcd
//! ignores these once it has a WAL, and then waits for the leader to contact it.

use std::io::Write;
use std::path::Path;

use super::data_dir_builder::{DataDirBuilder, io_error};
use super::{FIRST_WAL_NAME, WAL_SIZE, begin_wal};
use crate::error::Result;
use crate::format::wal::WalMetadata;

/// Creates a data directory without a database, whose WAL has only the IDs. The member must never have run: it would
/// forget its votes and its log.
///
/// # Errors
/// The directory is not empty, or cannot be written.
pub fn create_join_dir(data_dir: &Path, owner: WalMetadata) -> Result<()> {
    let builder = DataDirBuilder::prepare(data_dir, None, 0)?;
    let path = builder.wal_dir().join(FIRST_WAL_NAME);
    builder.write_file(&path, |mut file| {
        file.write_all(&begin_wal(owner).take_bytes()).map_err(io_error("write", &path, "data_dir"))?;
        // etcd recognises a record that a power failure has cut off by the zeros after it.
        file.set_len(WAL_SIZE).map_err(io_error("write", &path, "data_dir"))
    })?;
    builder.finish_data_dir()
}
