//! Readers and writers of etcd's files: the database, the WAL and the `.snap` files. Every length is checked before it
//! is used. A file that is read is never opened for writing. Output goes to another file, which the caller has created.
//!
//! Modules in reading order: errors with their location ([`storage_error`]), the bbolt file ([`bolt`]), the check that
//! it belongs to etcd ([`store`]), the rows of keys ([`mvcc`]), etcd's own records ([`schema`]), one sequential read
//! with the SHA-256 ([`read_ahead`], [`trailer`]), the statistics of a snapshot ([`snapshot_stats`]), all checks of a
//! file ([`check`]), the hash that a member reports ([`hashkv`]), the keys in order ([`view`]), the disk usage of keys
//! ([`usage`]), grouped by prefix ([`prefix`]), the leases ([`leases`]), the differences between two stores ([`diff`]),
//! the WAL ([`wal`]), the `.snap` files with the v2 store ([`snap`], [`v2`]) and the copy of a file ([`copy`]).
//! Compressed files are unpacked first ([`archive`]), and encrypted ones are read in place ([`encryption`]). A snapshot
//! and the events after it make another snapshot ([`changes`]), and so do the remains of a damaged data directory
//! ([`repair`]).
//!
//! The number of reads of a file does not depend on its size. Memory: about 4 MB for the data being read, a bit for
//! each page, up to 24 bytes for each key, and the size of the largest page, which grows with the largest value. Keys
//! are sorted in a fixed amount of memory (`key_sorter`), with a temporary file if they need more (`spill`).

pub mod archive;
pub mod bolt;
pub mod changes;
pub mod check;
pub mod copy;
pub mod data_file;
pub mod diff;
pub mod encryption;
pub(crate) mod go_json;
pub mod hashkv;
pub mod history_digest;
mod key_sorter;
pub mod leased_keys;
pub mod leases;
pub mod mvcc;
pub mod prefix;
pub mod proto;
pub mod read_ahead;
pub mod repair;
pub mod schema;
pub mod snap;
pub mod snapshot_stats;
mod spill;
pub mod storage_error;
pub mod store;
#[cfg(test)]
mod tests;
pub mod trailer;
pub mod usage;
pub mod v2;
pub mod view;
pub mod wal;
