//! The state of each member. `gather` finds the cluster, and the `read_` modules, `compare` and `rebuilds` read the
//! `facts` about it. All else is pure: `inference` turns the facts into `evidence`, and `states` gives each member one
//! state.

mod advice;
pub mod cluster_choice;
mod compare;
pub mod coverage;
pub mod data_copy;
mod data_state;
pub mod evidence;
pub mod facts;
pub mod gather;
mod histories;
mod host_endpoints;
pub mod inference;
pub mod leader_only;
pub mod lineage;
mod locked_out;
mod member_lists;
mod process_state;
pub mod read_copy;
mod read_facts;
pub mod read_host;
mod read_start;
pub mod rebuilds;
pub mod small_cluster;
pub mod states;
mod supervisor_state;

pub use advice::ClusterAdvice;
pub use advice::{MemberAdvice, RECOVER_ADVICE, ReasonBasis, SetFault, SetFaultKind};
pub use compare::{compare_files, compare_with_member};
pub use states::MemberState;
