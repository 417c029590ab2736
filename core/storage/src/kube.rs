//! Kubernetes in etcd.
//!
//! Modules in reading order: keys ([`storage_key`]), names of kinds (`kind_names`), values and their metadata
//! ([`stored_value`]), the schema of protobuf objects (`schema`), its use (`decode`), and whole objects ([`object`])
//! with what API servers convert and what a manifest omits (`manifest`), the volumes of claims (`claims`), and a
//! whole namespace (`export`).

pub mod claims;
mod decode;
pub mod export;
pub mod field_manager;
pub mod json_value;
pub mod kind_names;
pub mod manifest;
pub mod object;
pub mod rancher;
mod schema;
pub mod storage_key;
pub mod stored_value;

pub use decode::DecodeError;
