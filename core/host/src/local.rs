//! The processes and the binaries of etcd on the host that runs etcdsh.

pub(crate) mod etcd;
pub(crate) mod process;
