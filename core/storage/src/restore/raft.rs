//! The WAL and the `.snap` file of a restored member. They are the raft history of a cluster in which the members were added
//! one after another in the order of their IDs, and nothing else happened.
//!
//! | WAL record | |
//! | ----------------- | --- |
//! | checksum | 0 |
//! | metadata | this member and the cluster |
//! | snapshot | index 0, term 0 |
//! | an entry for each member | term 1, index 1 and on: the member is added |
//! | hard state | term 1, a vote for the member with the lowest id, all entries committed |
//! | snapshot | the last index, term 1, all members as voters |
//!
//! The file has the size that etcd allocates, and ends with zeros. The `.snap` file has the same index and term, and the v2
//! store. All versions read this format, which equals that of 3.5 byte by byte. Source: etcd's
//! `etcdutl/snapshot/v3_snapshot.go`.

use super::{NewCluster, RESTORED_TERM};
use crate::format::schema::ConfState;
use crate::format::snap::SnapFile;
use crate::format::v2;
use crate::format::wal::{
    ConfChange, ConfChangeKind, EntryKind, HardState, RecordContent, WalEntry, WalMetadata, WalSnapshotRecord,
    WalWriter,
};
use crate::member::Member;

/// The name of the first WAL file.
pub(super) const FIRST_WAL_NAME: &str = "0000000000000000-0000000000000000.wal";
/// The size that etcd allocates for a WAL file, in bytes.
pub const WAL_SIZE: u64 = 64_000_000;

/// Encodes the WAL records.
pub(super) fn encode_wal(cluster: &NewCluster) -> Vec<u8> {
    let last = cluster.members.len() as u64;
    let mut writer = WalWriter::default();
    writer.push_record(&RecordContent::Checksum(0));
    writer.push_record(&RecordContent::Metadata(WalMetadata { member: cluster.local, cluster: cluster.id }));
    writer.push_record(&RecordContent::Snapshot(WalSnapshotRecord::default()));
    for (index, member) in (1..).zip(&cluster.members) {
        let change = ConfChange { kind: ConfChangeKind::Add, member: member.id, attributes: Some(member.clone()) };
        let data = change.encode_data();
        writer.push_record(&RecordContent::Entry(WalEntry {
            kind: EntryKind::ConfChange,
            term: RESTORED_TERM,
            index,
            data: &data,
        }));
    }
    let vote = cluster.members.first().map_or(0, |member: &Member| member.id.0);
    writer.push_record(&RecordContent::HardState(HardState { term: RESTORED_TERM, vote, commit: last }));
    writer.push_record(&RecordContent::Snapshot(WalSnapshotRecord {
        index: last,
        term: RESTORED_TERM,
        conf_state: Some(conf_state(cluster)),
    }));
    writer.take_bytes()
}

/// Returns the `.snap` file.
pub(super) fn new_snap_file(cluster: &NewCluster) -> SnapFile {
    let index = cluster.members.len() as u64;
    let store = v2::encode_new_store(&cluster.members).into_bytes();
    SnapFile { term: RESTORED_TERM, index, conf_state: conf_state(cluster), store }
}

fn conf_state(cluster: &NewCluster) -> ConfState {
    ConfState { voters: cluster.members.iter().map(|member| member.id).collect(), ..ConfState::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wal_of_three_members_equals_that_of_etcdutl() {
        let list = [("m1", "http://a:2380"), ("m2", "https://b:2381"), ("m2", "http://b:2380"), ("m3", "unix://c:23")];
        let list = list.map(|(name, url)| (name.to_owned(), url.to_owned()));
        let own = ["http://b:2380", "https://b:2381"].map(str::to_owned);
        let cluster = NewCluster::from_settings("m2", &list, "etcd-cluster", &own).unwrap();
        let wal = encode_wal(&cluster);
        // etcdutl 3.5.35 wrote a WAL and a `.snap` file with these lengths and checksums.
        assert_eq!((wal.len(), crc32c::crc32c(&wal)), (528, 0x8f9c_d935));
        let snap = new_snap_file(&cluster);
        assert_eq!(snap.file_name(), "0000000000000001-0000000000000003.snap");
        assert_eq!((snap.to_bytes().len(), crc32c::crc32c(&snap.to_bytes())), (7550, 0xb612_e67a));
    }
}
