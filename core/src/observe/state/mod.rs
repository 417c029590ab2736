//! The state of each member, from all `evidence` together. Only `cluster_choice`, `gather`, `read_copy`, `rebuilds` and `compare` do I/O.

mod advice;
pub(crate) mod cluster_choice;
mod compare;
pub(crate) mod data_copy;
pub(crate) mod evidence;
pub(crate) mod gather;
mod host_endpoints;
mod member_lists;
pub(crate) mod read_copy;
pub(crate) mod rebuilds;
pub(crate) mod states;

pub use advice::ClusterAdvice;
pub(crate) use advice::{MemberAdvice, RECOVER_ADVICE};
pub(crate) use compare::{compare_files, compare_with_serving};
pub use states::MemberState;
