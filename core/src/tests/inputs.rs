//! The inputs of changes in tests without servers: the hosts and the comparisons have shown nothing. The product has no
//! such conversions, so it must make those checks.

use etcdsh_observe::keys::NewValue;

use crate::ops::member::join::NewHost;
use crate::ops::member::replace::{self, ReplaceInputs};
use crate::ops::member::start::StartInputs;
use crate::ops::member::target::MemberStepArgs;
use crate::ops::member::{AddInputs, HostInputs, MemberAddArgs};
use crate::ops::{defrag, put, space, undelete};

impl<A> From<A> for HostInputs<A> {
    fn from(args: A) -> Self {
        HostInputs { args, refusal: None }
    }
}

impl From<MemberAddArgs> for AddInputs {
    fn from(args: MemberAddArgs) -> Self {
        let host = args.start.then_some(NewHost { refusals: Vec::new(), preparation: None, description: None });
        AddInputs { args, host }
    }
}

impl From<MemberStepArgs> for StartInputs {
    fn from(args: MemberStepArgs) -> Self {
        StartInputs { args, is_manifest_parked: false }
    }
}

impl From<replace::Args> for ReplaceInputs {
    fn from(args: replace::Args) -> Self {
        ReplaceInputs { args, last_copy: None, comparison_failure: None }
    }
}

impl From<defrag::Args> for defrag::DefragInputs {
    fn from(args: defrag::Args) -> Self {
        defrag::DefragInputs { args, copy_speed: None, sizes_are_current: false }
    }
}

impl From<space::Args> for space::SpaceInputs {
    fn from(args: space::Args) -> Self {
        space::SpaceInputs { args, copy_speed: None, largest_consumer: None }
    }
}

impl From<put::Args> for put::PutInputs {
    fn from(args: put::Args) -> Self {
        put::PutInputs { args, new_value: Some(NewValue { value: b"1"[..].into(), lease: None }) }
    }
}

impl From<undelete::Args> for undelete::UndeleteInputs {
    fn from(args: undelete::Args) -> Self {
        undelete::UndeleteInputs { args, left_out: None }
    }
}
