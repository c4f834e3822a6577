#![allow(clippy::disallowed_methods, reason = "tests read their own files")]
#![allow(clippy::unwrap_used, reason = "tests")]

use causeway_proto::checks::Code;
use causeway_proto::id::NodeId;
use causeway_proto::network::NetworkId;
use causeway_rpc::wire::tokens::MapChange;
use proptest::prelude::*;
use tokio_util::sync::CancellationToken;

use super::guests::Guests;
use super::map_changes::MapChanges;
use super::observer::{Observer, raised};
use super::*;

fn log(name: &str) -> EventLog {
    EventLog::open(Path::new("/nonexistent"), name)
}

fn copy(from: &EventLog, to: &EventLog) {
    let cursor = to.events.borrow().cursor.clone();
    to.merge(from.after(&cursor).events);
}

fn all(log: &EventLog) -> Vec<Event> {
    log.after(&Cursor::default()).events
}

fn kinds(log: &EventLog) -> Vec<String> {
    all(log).into_iter().map(|event| event.kind).filter(|kind| kind != "started").collect()
}

proptest! {
    #[test]
    fn copies_agree_after_any_exchanges(steps in proptest::collection::vec((0..3usize, 0..3usize), 0..40)) {
        let logs = ["a", "b", "c"].map(log);
        for &(from, to) in &steps {
            if from == to { logs[from].record_action("root", "", "reload", "", None) } else { copy(&logs[from], &logs[to]) }
        }
        [(0, 1), (1, 2), (2, 0), (0, 1)].into_iter().for_each(|(from, to)| copy(&logs[from], &logs[to]));
        prop_assert_eq!(all(&logs[0]).len(), logs.len() + steps.iter().filter(|(from, to)| from == to).count());
        prop_assert!(logs.iter().all(|log| all(log) == all(&logs[0])));
    }
}

#[test]
fn the_oldest_events_and_long_texts_are_cut() {
    let log = log("a");
    let event =
        |number: u64| Event { origin: number.to_string(), sequence: 1, at_us: number, ..info("action", "ä".repeat(600)) };
    log.merge((0..5_000).map(event).collect());
    let page = log.after(&Cursor::default());
    assert_eq!((page.events.len(), page.cursor.unwrap().sequences.len()), (EVENTS_MAX, EVENTS_MAX));
    assert_eq!((page.events[0].at_us, page.events[0].message.len()), (1_001, TEXT_LEN_MAX));
}

#[tokio::test(start_paused = true)]
async fn a_list_has_the_newest_selected_events_and_a_cursor_for_all() {
    let log = log("a");
    let started = all(&log)[0].at_us;
    let event = |sequence| Event { origin: "b".to_owned(), sequence, at_us: started + sequence, ..Event::default() };
    log.merge((1..=5).map(event).collect());
    for (since, limit, expected) in [(1, 2, vec![4, 5]), (3, 0, vec![3, 4, 5]), (5, 2, vec![5]), (6, 0, vec![])] {
        let page = log.list(&ListEventsRequest { since_us: started + since, limit, ..Default::default() }, Duration::ZERO).await;
        assert_eq!(page.events.iter().map(|event| event.sequence).collect::<Vec<_>>(), expected);
        assert_eq!(page.cursor, log.after(&Cursor::default()).cursor);
    }
}

#[test]
fn a_command_that_retries_records_its_failure_once() {
    let log = log("a");
    for failure in [Some("not yet"), Some("not yet"), None] {
        log.record_action("root", "", "drain_node", "new disk", failure);
    }
    let messages: Vec<String> = all(&log).into_iter().skip(1).map(|event| event.message).collect();
    assert_eq!(messages, ["drain node: new disk; failed: not yet", "drain node: new disk"]);
}

#[tokio::test(start_paused = true)]
async fn a_follower_that_moves_to_a_lagging_node_sees_each_event_once() {
    let (ahead, behind) = (log("a"), log("b"));
    copy(&behind, &ahead);
    let next =
        async |log: &EventLog, after| log.list(&ListEventsRequest { after, ..Default::default() }, Duration::from_secs(9)).await;
    let first = next(&ahead, None).await;
    let second = next(&behind, first.cursor).await;
    assert_eq!((first.events.len(), second.events.len()), (2, 0));
    let record = async {
        ahead.record_action("root", "", "reload", "", None);
        copy(&ahead, &behind);
    };
    let (third, ()) = tokio::join!(next(&behind, second.cursor), record);
    assert_eq!(third.events.iter().map(|event| &event.code).collect::<Vec<_>>(), ["reload"]);
}

#[tokio::test]
async fn events_survive_a_restart_and_a_damaged_file_stops_nothing() {
    let (dir, cancel) = (tempfile::tempdir().unwrap(), CancellationToken::new());
    let first = EventLog::open(dir.path(), "a");
    tokio::join!(first.keep_saved(&cancel), async {
        first.record_action("root", "", "reload", "", None);
        cancel.cancel();
    });
    assert_eq!(all(&EventLog::open(dir.path(), "a"))[..2], all(&first));

    std::fs::write(dir.path().join("events"), b"\xff\xff not a log").unwrap();
    assert_eq!(all(&EventLog::open(dir.path(), "a")).len(), 1);
}

#[test]
fn a_change_is_recorded_once_by_whichever_node_is_left() {
    let (first, second, start) = (log("a"), log("b"), Instant::now());
    let mut observers = [Observer::resuming(&first), Observer::resuming(&second)];
    let mut look = |node: usize, is_down: bool, second: u64| {
        let fact = is_down.then(|| raised(&Code::NodeUnreachable.of_node(NodeId(3), "c is down".to_owned()), "c"));
        let facts = fact.into_iter().map(|event| (event.subject.clone(), event)).collect();
        observers[node].look(facts, Duration::from_secs([2, 4][node]), start + Duration::from_secs(second));
    };
    // A blip is not recorded.
    (0..6).for_each(|second| look(0, second == 0, second));
    assert_eq!(kinds(&first), [""; 0]);

    for time in 10..20 {
        look(0, true, time);
        copy(&first, &second);
        look(1, true, time);
    }
    (20..30).for_each(|time| look(1, false, time));
    assert_eq!(kinds(&second), ["raised", "cleared"]);
    assert_eq!(all(&second).iter().skip(2).map(|event| &event.recorded_by).collect::<Vec<_>>(), ["a", "b"]);

    // The first node restarts alone, with a log in which the finding is still open.
    let mut restarted = Observer::resuming(&first);
    restarted.look(Default::default(), Duration::ZERO, start);
    assert_eq!(kinds(&first), ["raised", "cleared"]);
}

fn report(recorder: &mut MapChanges, log: &EventLog, at_us: u64, is_restart: bool, now: Instant) {
    recorder.look(log, NetworkId::DEFAULT, "default", &[MapChange { at_us, is_restart, text: "why".to_owned() }], now);
}

#[test]
fn a_map_change_that_both_sides_of_a_partition_record_is_one_event() {
    let (logs, now) = (["a", "b"].map(log), Instant::now());
    for log in [&logs[0], &logs[1], &logs[0]] {
        for is_restart in [false, true] {
            report(&mut MapChanges::default(), log, 7, is_restart, now);
        }
    }
    copy(&logs[0], &logs[1]);
    copy(&logs[1], &logs[0]);
    assert_eq!(kinds(&logs[0]), ["map_change", "headscale_restart"]);
    assert_eq!(all(&logs[0]), all(&logs[1]));
}

#[test]
fn a_link_cannot_flood_the_log_or_write_into_the_future() {
    let (log, start, mut recorder) = (log("a"), Instant::now(), MapChanges::default());
    (1..1_000).for_each(|at_us| report(&mut recorder, &log, at_us, false, start));
    assert_eq!(kinds(&log).len(), 120);
    report(&mut recorder, &log, u64::MAX, true, start + Duration::from_secs(3600));
    assert!(all(&log).last().is_some_and(|last| last.kind == "headscale_restart" && last.at_us <= wall_clock_us()));
}

#[test]
fn a_map_change_that_the_log_has_forgotten_is_not_recorded_again() {
    let log = log("a");
    log.merge((1..5_000).map(|sequence| Event { origin: "b".to_owned(), sequence, ..info("action", String::new()) }).collect());
    let changes = log.events.subscribe();
    report(&mut MapChanges::default(), &log, 7, false, Instant::now());
    assert!(!changes.has_changed().unwrap());
}

#[test]
fn displaced_clients_are_recorded_if_they_stay_and_at_a_bounded_rate() {
    let (log, start, mut guests) = (log("a"), Instant::now(), Guests::default());
    let mut look = |seconds: std::ops::Range<u64>, count: fn(u64) -> u64| {
        seconds.for_each(|second| guests.look(&log, count(second), start + Duration::from_secs(second)));
        all(&log).into_iter().skip(1).map(|event| event.code).collect::<Vec<_>>()
    };
    assert_eq!(look(0..100, |second| u64::from(second % 10 < 4)), [""; 0]);
    assert_eq!(look(100..700, |second| u64::from(second % 20 < 10)), ["began", "ended"]);
    assert_eq!(look(700..800, |_| 2), ["began", "ended", "began"]);
}

#[test]
fn the_events_of_each_release_are_read() {
    ["0.2.0", "0.3.0", "0.4.0", "0.5.0", "0.6.0"].into_iter().for_each(read_events_of);
}

fn read_events_of(release: &str) {
    let release = causeway_control::testing::stored::dir(release);
    let reported: Vec<serde_json::Value> = serde_json::from_slice(&std::fs::read(release.join("events.json")).unwrap()).unwrap();
    let stored = store::load(&release.join("data/events"));
    // The node was killed, so the file may lack the newest.
    assert!(stored.iter().any(|event| event.kind == "action"), "{stored:?}");
    for event in stored {
        assert!(reported.iter().any(|one| one["at_us"] == event.at_us && one["message"] == event.message), "{event:?}");
    }
}
