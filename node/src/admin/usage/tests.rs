#![allow(clippy::disallowed_methods, reason = "tests read their own files")]
#![allow(clippy::unwrap_used, reason = "tests")]

use std::fs;

use causeway_rpc::wire::networks::Grouping;
use tempfile::TempDir;

use super::store::Capacity;
use super::*;
use crate::dataplane::networks::{Client, Direction, Machine, Membership, NetworkSettings, SharedRoster};
use crate::testing::LoneNode;

const DAY: Duration = Duration::from_secs(24 * 3600);

const fn key(byte: u8) -> NodePublic {
    NodePublic::from_bytes([byte; 32])
}

/// One run of a node. Dropping it is a crash.
struct Run {
    usage: Arc<Usage>,
    roster: SharedRoster,
}

impl Store {
    fn rows(&self, days: RangeInclusive<u32>) -> Result<Vec<UsageRow>, StoreError> {
        let mut rows = Vec::new();
        self.visit_rows(days, &mut |row| rows.push(row)).map(|()| rows)
    }
}

impl Usage {
    fn rows(&self, days: RangeInclusive<u32>) -> Result<Vec<UsageRow>, String> {
        let mut rows = Vec::new();
        self.visit_rows(days, |row| rows.push(row)).map(|()| rows)
    }
}

impl Run {
    fn start(dir: &TempDir) -> Self {
        let (node, roster) = (LoneNode::metered(), SharedRoster::default());
        let settings = NetworkSettings::default();
        node.registry.networks().configure(&[(&settings, vec![roster.clone()])], std::time::Instant::now());
        let limits = Limits { egress_bytes_per_month: 1_000, ..Limits::default() };
        let wire = Wire::new(node.pump.accounting, Arc::clone(node.registry.networks().egress()));
        Self { usage: Usage::new(dir.path(), &limits, node.registry, Owner::default(), wire), roster }
    }

    fn connect(&self, key: NodePublic, sent: u64) -> Membership {
        let networks = &self.usage.networks;
        let membership = networks.join(Arc::clone(networks.default_network()), Client::Derp(key), false).unwrap();
        membership.meter.count(Direction::Sent, sent);
        membership
    }

    /// Records egress on each of these days from now, and prunes on the last.
    fn prune_after(&self, days: RangeInclusive<u32>) {
        let (store, mut batch) = (self.usage.flush(wall_clock()).unwrap(), Batch::default());
        batch.add_egress(days.clone().map(|day| (day_of(wall_clock()) + day, 1)).collect());
        store.write(&batch, &self.usage.holdings(), 0).unwrap();
        self.usage.prune(&store, wall_clock() + *days.end() * DAY);
    }

    /// Machine, ID and bytes sent.
    fn by_machine(&self) -> Vec<(String, String, u64)> {
        let rows = report::group(self.usage.rows(0..=u32::MAX).unwrap(), Grouping::Machine);
        rows.into_iter().map(|row| (row.machine, row.id, row.sent_bytes)).collect()
    }

    fn reason(&self, key: NodePublic) -> Option<String> {
        self.usage.last_seen(&key).map(|(_, seen)| seen.reason)
    }
}

#[test]
fn a_crash_loses_only_what_was_not_flushed() {
    let dir = tempfile::tempdir().unwrap();
    let run = Run::start(&dir);
    let (stays, reconnected) = (run.connect(key(1), 100), run.connect(key(1), 20));
    reconnected.meter.close("eof");
    run.connect(key(2), 0).meter.close("not_admitted");
    assert_eq!(run.reason(key(2)).as_deref(), Some("not_admitted"), "before any flush");
    run.usage.networks.egress().datagrams.count(&[], 1, 958);
    run.usage.flush(wall_clock()).unwrap();
    stays.meter.count(Direction::Sent, 3);
    drop(run);

    let run = Run::start(&dir);
    assert_eq!(run.by_machine(), [(String::new(), key(1).to_text(), 120)]);
    assert_eq!(
        [1, 2, 3].map(|byte| run.reason(key(byte))),
        [Some("node_crashed".to_owned()), Some("not_admitted".to_owned()), None]
    );
    assert!(run.usage.networks.egress().is_throttled(), "the budget stays spent");
}

#[test]
fn a_machine_keeps_its_usage_when_it_is_named_late_and_gets_a_new_key() {
    let dir = tempfile::tempdir().unwrap();
    let run = Run::start(&dir);
    drop(run.connect(key(1), 100));
    run.usage.flush(wall_clock()).unwrap();
    run.roster.replace([(key(1), Machine::new("7", "laptop", "ann"))].into());
    run.usage.flush(wall_clock()).unwrap();
    run.roster.replace([(key(2), Machine::new("7", "laptop", "ann"))].into());
    let _connected = run.connect(key(2), 11);
    assert_eq!(run.by_machine(), [("laptop".to_owned(), "7".to_owned(), 111)]);
}

#[test]
fn a_machine_has_its_latest_name_and_each_user_keeps_what_they_sent() {
    let dir = tempfile::tempdir().unwrap();
    let run = Run::start(&dir);
    let list = |byte, name, user| {
        run.roster.replace([(key(byte), Machine::new("7", name, user))].into());
        run.usage.follow_rosters();
    };
    // The first key is replaced before any flush.
    list(1, "old", "zoe");
    drop(run.connect(key(1), 100));
    list(2, "old", "zoe");
    let connected = run.connect(key(2), 20);
    list(2, "new", "bob");
    connected.meter.count(Direction::Sent, 3);
    drop(connected);
    for _ in ["listed", "deleted"] {
        let rows = report::group(run.usage.rows(0..=u32::MAX).unwrap(), Grouping::Machine);
        let rows: Vec<_> = rows.iter().map(|row| (&*row.machine, &*row.user, row.sent_bytes)).collect();
        assert_eq!(rows, [("new", "zoe", 120), ("new", "bob", 3)]);
        run.roster.replace(Roster::new());
    }
    let (_, last) = run.usage.named(|name| name == "new").into_iter().max_by_key(|(_, seen)| seen.at_us).unwrap();
    assert_eq!((last.key, &*last.machine.user), (key(2), "bob"));
}

#[test]
fn a_copy_survives_repeated_and_late_transfers_and_ages_out() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    synthetic::write_usage(dirs[0].path(), &[key(1)], 10, 1).unwrap();
    let [owner, keeper] = dirs.each_ref().map(Run::start);
    let changes = |since_us| {
        drop(owner.connect(key(1), 100));
        let (store, own) = (owner.usage.flush(wall_clock()).unwrap(), owner.usage.holdings().own.unwrap());
        networks::LedgerChunk { complete: Some(own.clone()), ..store.export(own.id, since_us, |_| false).unwrap().unwrap() }
    };
    let whole = changes(0);
    let rest = changes(whole.complete.as_ref().unwrap().written_us);
    assert!(rest.traffic.len() <= 2 && keeper.usage.import(&rest).is_err());
    [&whole, &rest, &rest, &whole].into_iter().for_each(|chunk| keeper.usage.import(chunk).unwrap());
    drop(keeper);

    let keeper = Run::start(&dirs[1]);
    let mut sent = Vec::new();
    keeper.usage.visit_copies(&[whole.id], &(0..=u32::MAX), |row| sent.push(row.sent_bytes)).unwrap();
    assert_eq!(sent[0], 210);
    assert_eq!((keeper.by_machine(), keeper.usage.holdings().copies.remove(&whole.id)), (Vec::new(), rest.complete));
    keeper.prune_after(9_000..=9_000);
    keeper.usage.visit_copies(&[whole.id], &(0..=u32::MAX), |row| sent.push(row.sent_bytes)).unwrap();
    assert_eq!(sent[..sent.len() / 2], sent[sent.len() / 2..], "a clock that is far ahead deletes nothing");
    keeper.prune_after(1..=401);
    assert!(keeper.usage.holdings().copies.is_empty());
}

#[test]
fn counts_wait_in_memory_while_the_database_cannot_be_written() {
    let dir = tempfile::tempdir().unwrap();
    let (run, file) = (Run::start(&dir), dir.path().join(store::FILE));
    fs::create_dir(&file).unwrap();
    for _ in 0..2 {
        drop(run.connect(key(1), 100));
        assert!(run.usage.rows(0..=u32::MAX).unwrap_err().contains("usage.redb"));
    }
    assert!(run.usage.warnings()[0].starts_with("usage is not being saved"));
    assert!(run.usage.warnings()[0].ends_with("free space"));
    fs::remove_dir(&file).unwrap();
    assert_eq!((run.by_machine()[0].2, run.usage.warnings()), (200, Vec::new()));
}

#[test]
fn a_damaged_database_is_moved_aside_and_reported() {
    let damages: [fn(&mut Vec<u8>); 4] =
        [|bytes| bytes[..64].fill(7), |bytes| bytes[4_096..].fill(7), |bytes| bytes.truncate(5_000), Vec::clear];
    for damage in damages {
        let dir = tempfile::tempdir().unwrap();
        synthetic::write_usage(dir.path(), &[key(1)], 1, 100).unwrap();
        let file = dir.path().join(store::FILE);
        let mut bytes = fs::read(&file).unwrap();
        damage(&mut bytes);
        fs::write(&file, &bytes).unwrap();

        let run = Run::start(&dir);
        drop(run.connect(key(2), 5));
        assert_eq!(run.by_machine(), [(String::new(), key(2).to_text(), 5)]);
        assert!(run.usage.warnings()[0].contains("usage.redb.damaged"), "{:?}", run.usage.warnings());
        assert!(run.usage.holdings().own.unwrap().follows_loss);
    }
}

#[test]
fn a_crash_while_the_database_is_created_is_no_loss() {
    let dir = tempfile::tempdir().unwrap();
    let partial = dir.path().join("usage.redb.new");
    fs::write(&partial, [0; 4096]).unwrap();
    assert!(!Store::open(&dir.path().join(store::FILE), 0).unwrap().follows_loss().unwrap());
    assert!(!partial.exists());
}

#[test]
fn retention_is_bounded_by_age_and_by_size() {
    let dir = tempfile::tempdir().unwrap();
    synthetic::write_usage(dir.path(), &[key(1), key(2)], 10, 1).unwrap();
    let (mut store, today) = (Store::open(&dir.path().join(store::FILE), 0).unwrap(), day_of(wall_clock()));
    let sent = |store: &Store| store.rows(0..=u32::MAX).unwrap().iter().map(|row| row.sent_bytes).collect::<Vec<_>>();
    assert_eq!(store.rows(today - 8..=today - 7).unwrap()[0].sent_bytes, 2);
    store.prune(today - 6).unwrap();
    assert_eq!(sent(&store), [7, 7]);
    store.capacity = Capacity { clients: 2, rows: 7 };
    store.prune(0).unwrap();
    assert_eq!(sent(&store), [3, 3]);

    // Further clients are added up as one.
    let (networks, mut batch) = (Networks::metered(), Batch::default());
    for byte in 3..9 {
        networks.meter(Arc::clone(networks.default_network()), Client::Derp(key(byte))).count(Direction::Sent, 10);
    }
    networks.read_meters(|meter, reading| batch.add(today, meter, reading));
    store.write(&batch, &Holdings::default(), 0).unwrap();
    let others = store.rows(0..=u32::MAX).unwrap().into_iter().find(|row| row.id == "(others)");
    assert_eq!((sent(&store).len(), others.map(|row| row.sent_bytes)), (3, Some(60)));
}

#[test]
fn a_client_is_forgotten_with_its_last_day_but_not_by_a_wrong_clock() {
    let dir = tempfile::tempdir().unwrap();
    let run = Run::start(&dir);
    drop(run.connect(key(1), 1));
    // The days that the wrong clock has recorded do not shorten the history either.
    for days in [9_000..=9_005, 1..=399] {
        run.prune_after(days);
        assert!(run.reason(key(1)).is_some() && run.by_machine().len() == 1);
    }
    run.prune_after(400..=401);
    assert_eq!((run.reason(key(1)), run.by_machine()), (None, Vec::new()));
}

/// Records are found by this hash.
#[test]
fn the_hash_of_a_client_never_changes() {
    assert_eq!(
        [Client::Derp(key(1)), Client::other("tx3", "digest", "ann")].map(|client| batch::hash_of(&client)),
        [0x895b_f83f_d2a4_a32e, 0x3dbd_a63c_03d8_36d7]
    );
}

#[test]
fn the_usage_of_each_release_is_read() {
    ["0.2.0", "0.3.0", "0.4.0", "0.5.0", "0.6.0"].into_iter().for_each(read_usage_of);
}

fn read_usage_of(release: &str) {
    let (dir, release) = (tempfile::tempdir().unwrap(), causeway_control::testing::stored::dir(release));
    let file = dir.path().join("usage.redb");
    fs::copy(release.join("data/usage.redb"), &file).unwrap();
    let reported: serde_json::Value = serde_json::from_slice(&fs::read(release.join("usage.json")).unwrap()).unwrap();
    let store = Store::open(&file, 0).unwrap();
    let mut rows = store.rows(0..=u32::MAX).unwrap();
    // In the fleet of 0.3.0, another node relayed the transfer.
    for ledger in store.holdings().unwrap().copies.keys() {
        rows.extend(store.copy(*ledger).rows(0..=u32::MAX).unwrap());
    }
    let row = rows.iter().find(|row| row.user == "alice").unwrap();
    let reported = reported["rows"].as_array().unwrap().iter().find(|row| row["user"] == "alice").unwrap();
    assert_eq!(reported["sent_bytes"], row.sent_bytes);
    assert_eq!(reported["received_bytes"], row.received_bytes);
}
