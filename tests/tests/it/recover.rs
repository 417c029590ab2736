//! `cluster recover` on real etcd. The faults are injected by signals and by changing files, and etcdctl checks the
//! result.

mod advice;
mod by_hand;
mod cases;
mod failed_starts;
mod faults;
mod intended_cluster;
mod local_files;
mod lost_members;
mod matrix;
mod member_lists;
mod older_quorum;
mod oracle;
mod own_clusters;
mod uncompared;
