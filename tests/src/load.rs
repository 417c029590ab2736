//! Load tests: a writer that records acknowledged writes, a sampler that measures availability, and a checker that no
//! acknowledged write was lost. They use etcd-client instead of core, because core is what they test.

mod checker;
mod client;
mod history;
mod metrics;
mod sampler;
mod samples;
mod steady_client;
mod traffic;
mod writer;

pub use checker::{WriteCheckSummary, check_writes};
pub use sampler::AvailabilitySampler;
pub use samples::{AvailabilityReport, MemberOutage};
pub use steady_client::{SentPut, SteadyClient};
pub(crate) use traffic::TrafficClient;
pub use writer::{FLOOR, LoadWriter, WriteLog, WriteOutcome, WriteRecord};
