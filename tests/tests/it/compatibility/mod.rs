//! What users of released versions rely on.

pub(crate) mod stored_files;
mod stored_recovery;
mod surface;
