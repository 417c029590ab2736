//! Tests that need no etcd, no Nushell and no built program: the rules of the sources, the pages made of them, and
//! servers that answer wrongly.

mod bad_history_answers;
mod bad_keys_answers;
mod bad_snapshot_answers;
mod boundaries;
mod error_codes;
mod error_page;
mod invalid_answers;
mod layers;
mod manual;
mod messages;
mod profile_edit;
mod signature_page;
mod stored_hashes;
mod targets;
