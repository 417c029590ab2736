//! Tests on real clusters and in real shells. They share one binary, because each binary links the whole workspace
//! again.

// Every `#[test]` of this binary, including those that rstest generates, is the one that can be skipped.
#[macro_use]
extern crate etcdsh_test_macros;

mod backup;
mod changes;
mod cli;
mod compatibility;
mod connection;
mod data;
mod diagnosis;
mod files;
mod fixtures;
mod front_ends;
mod hosts;
mod kubeadm;
mod manual;
mod nushell;
mod recover;
mod restore;
mod scripting;
