//! The rules of backup locations, on real etcd and a real S3 server. What etcdctl reads from the cluster is the
//! reference.

mod checks;
mod comparison;
mod compression;
mod copies;
mod deletion;
mod encryption;
mod fixtures;
mod gaps;
mod histories;
mod members;
mod newest_state;
mod requests;
mod retention;
mod sequences;
mod upgrade;
mod writers;
