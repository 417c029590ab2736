//! `backup follow`: saves a base, and then every change of a cluster.

mod sender;
mod spool;
mod watcher;
