//! The state of each member, from all `evidence` together. Only `cluster_choice`, `gather`, `read_copy`, `rebuilds` and `compare` do I/O.

mod advice;
pub mod cluster_choice;
mod compare;
pub mod data_copy;
pub mod evidence;
pub mod gather;
mod host_endpoints;
mod member_lists;
mod process_state;
pub mod read_copy;
pub mod read_host;
pub mod rebuilds;
pub mod states;

pub use advice::ClusterAdvice;
pub use advice::{MemberAdvice, RECOVER_ADVICE};
pub use compare::{compare_files, compare_with_serving};
pub use states::MemberState;
