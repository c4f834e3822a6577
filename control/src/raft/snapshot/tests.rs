#![allow(clippy::disallowed_methods, reason = "tests read their own files")]
#![allow(clippy::unwrap_used, reason = "tests")]

use super::*;
use crate::presence::{Command, PresenceView};
use crate::raft::fleet_state::sample_record;
use crate::raft::state_machine::{Replica, StateMachine};
use causeway_proto::id::{BootId, Epoch, NodeId, RegionId};
use causeway_proto::presence::{ClaimKey, KeySpace, LogOp};
use causeway_rpc::v1;
use openraft::RaftSnapshotBuilder;
use openraft::storage::RaftStateMachine;

fn content() -> (SnapshotMeta, FleetState, Table) {
    let mut fleet = FleetState::default();
    fleet.form(&v1::FormFleet { fleet_id: "f".to_owned(), nodes: vec![sample_record("a1", 1)], ..Default::default() });
    let mut table = Table::default();
    let ops = (0..100_u8)
        .map(|n| LogOp::Claim {
            key: ClaimKey::new(KeySpace::Derp, [n; 32]),
            clock_us: n.into(),
            home: n % 2 == 0,
            behind_derper: false,
        })
        .collect();
    table.apply(&Command::Apply { node: NodeId(7), epoch: Epoch(1), boot_id: BootId([1; 16]), first_seq: 1, ops });
    let leader_id = crate::raft::types::LeaderId { term: 3, node_id: 7 };
    let last_log_id = Some(crate::raft::types::LogId { leader_id, index: 9 });
    (SnapshotMeta { last_log_id, ..Default::default() }, fleet, table)
}

#[test]
fn a_snapshot_is_read_back_and_only_the_newest_is_kept() {
    let dir = tempfile::tempdir().unwrap();
    let store = SnapshotStore::open(dir.path().to_owned()).unwrap();
    assert!(store.current().is_none());
    let (mut meta, fleet, table) = content();
    store.write(&meta, &fleet, &table.snapshot()).unwrap();
    meta.last_log_id.as_mut().unwrap().index = 10;
    store.write(&meta, &fleet, &table.snapshot()).unwrap();
    let (found, file) = store.current().expect("there is one");
    assert_eq!(found, meta);
    assert_eq!(SnapshotStore::open(dir.path().to_owned()).unwrap().current().expect("after a restart").0, meta);
    let content = store.install(&found, &file).unwrap();
    assert_eq!(content.fleet, fleet);
    assert_eq!(content.table.snapshot().digest(), table.snapshot().digest());
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
}

#[test]
fn a_snapshot_tells_releases_below_the_fleets_level_to_keep_out() {
    let dir = tempfile::tempdir().unwrap();
    let store = SnapshotStore::open(dir.path().to_owned()).unwrap();
    let (meta, mut fleet, table) = content();
    let magic_at = |fleet: &FleetState| {
        let (_, file) = store.write(&meta, fleet, &table.snapshot()).unwrap();
        fs::read(&file.path).unwrap()[..8].to_vec()
    };
    // Release 0.1.0 accepts the first magic, and rejects the second as a snapshot of another version.
    assert_eq!(magic_at(&fleet), b"CWSNAP01");
    assert!(store.is_marked_for(1) && !store.is_marked_for(2));
    fleet.feature_level = 2;
    assert_eq!(magic_at(&fleet), b"CWSNAP02");
    assert!(store.is_marked_for(2) && SnapshotStore::open(dir.path().to_owned()).is_ok());
    fleet.feature_level = 99;
    magic_at(&fleet);
    let error = SnapshotStore::open(dir.path().to_owned()).expect_err("of a later release").to_string();
    assert!(error.contains(SUFFIX) && error.contains("feature level 99") && error.contains("install the release"), "{error}");
}

#[test]
fn every_flipped_bit_and_every_cut_is_noticed() {
    let dir = tempfile::tempdir().unwrap();
    let store = SnapshotStore::open(dir.path().to_owned()).unwrap();
    let (meta, fleet, table) = content();
    let (_, file) = store.write(&meta, &fleet, &table.snapshot()).unwrap();
    let whole = fs::read(&file.path).unwrap();
    let open = || SnapshotStore::open(dir.path().to_owned());
    for at in (0..whole.len()).step_by(7) {
        let mut bent = whole.clone();
        bent[at] ^= 4;
        fs::write(&file.path, &bent).unwrap();
        let error = open().expect_err("a flipped bit").to_string();
        assert!(error.contains(SUFFIX), "{error}");
        fs::write(&file.path, &whole[..at]).unwrap();
        assert!(matches!(open(), Err(SnapshotError::Damaged { .. })), "cut at {at}");
    }
}

#[tokio::test]
async fn a_received_file_must_be_whole_and_is_cleared_away_otherwise() {
    let dir = tempfile::tempdir().unwrap();
    let store = SnapshotStore::open(dir.path().join("here")).unwrap();
    let there = SnapshotStore::open(dir.path().join("there")).unwrap();
    let (meta, fleet, table) = content();
    let (_, file) = there.write(&meta, &fleet, &table.snapshot()).unwrap();
    let bytes = file.piece(0, u64::MAX).await.unwrap();
    let pieces = |cut: usize| futures::stream::iter([Ok(bytes.slice(..cut / 2)), Ok(bytes.slice(cut / 2..cut))]);
    let received = store.receive(file.length(), pieces(bytes.len())).await.unwrap();
    store.install(&meta, &received).unwrap();
    drop(received);
    assert!(store.receive(file.length(), pieces(bytes.len() - 1)).await.is_err());
    assert!(store.receive(file.length() - 1, pieces(bytes.len() - 1)).await.is_err());
    assert!(store.receive(u64::MAX, pieces(1)).await.is_err());
    assert_eq!(fs::read_dir(dir.path().join("here")).unwrap().count(), 1);
    assert!(store.current().is_some());
}

#[tokio::test]
async fn a_snapshot_long_in_the_making_does_not_replace_a_newer_one_that_was_installed_meanwhile() {
    let dir = tempfile::tempdir().unwrap();
    let (here, there) = (dir.path().join("here"), dir.path().join("there"));
    let store = SnapshotStore::open(here.clone()).unwrap();
    let view = PresenceView::new(NodeId(1), RegionId(1));
    let mut machine = Replica::new(StateMachine::new(Arc::new(view)), store.clone(), Default::default(), None);
    let mut builder = machine.get_snapshot_builder().await;
    let (meta, fleet, table) = content();
    let (_, newer) = SnapshotStore::open(there).unwrap().write(&meta, &fleet, &table.snapshot()).unwrap();
    let pieces = futures::stream::iter([newer.piece(0, u64::MAX).await.map_err(Status::from)]);
    machine.install_snapshot(&meta, store.receive(newer.length(), pieces).await.unwrap()).await.unwrap();
    let built = builder.build_snapshot().await.unwrap();
    assert_eq!(built.meta, meta, "openraft is told what there is");
    assert_eq!(store.current().unwrap().0, meta);
    assert_eq!(SnapshotStore::open(here).unwrap().current().expect("after a restart").0, meta);
}

#[tokio::test]
async fn a_snapshot_that_is_being_sent_can_be_read_to_its_end_although_a_newer_one_took_its_place() {
    let dir = tempfile::tempdir().unwrap();
    let store = SnapshotStore::open(dir.path().to_owned()).unwrap();
    let (mut meta, fleet, table) = content();
    let (_, sent) = store.write(&meta, &fleet, &table.snapshot()).unwrap();
    let whole = fs::read(&sent.path).unwrap();
    meta.last_log_id.as_mut().unwrap().index = 10;
    store.write(&meta, &fleet, &table.snapshot()).unwrap();
    assert!(!sent.path.exists());
    let (begin, end) = (sent.piece(0, 100).await.unwrap(), sent.piece(100, u64::MAX).await.unwrap());
    assert_eq!([begin, end].concat(), whole);
    assert!(sent.piece(sent.length(), 100).await.unwrap().is_empty());
}
