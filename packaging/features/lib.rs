//! This crate has no code. `cargo install` chooses the features for each package separately, and one differing feature
//! of a dependency makes it compile core again. So both binaries depend on this crate, which enables the features of
//! either.
