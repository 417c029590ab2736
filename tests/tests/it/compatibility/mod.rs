//! What users of released versions rely on.

pub(crate) mod stored_files;
mod surface;
