//! A member's data on its host: the directories, their owner, and what the files say while etcd is stopped.

pub(crate) mod dirs;
pub(crate) mod disk_copy;
pub(crate) mod etcd_user;
pub(crate) mod stored_state;
pub(crate) mod wal_tail;
