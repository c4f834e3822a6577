use std::time::Duration;

use proptest::prelude::*;

use super::*;

const LIMITS: Limits =
    Limits { targets: 8, targets_per_source: 4, waiting_per_target: 16, waiting_per_source: 4, splices_per_target: 3 };
const WAIT: Duration = Duration::from_secs(20);

const fn digest(n: u8) -> CertDigest {
    CertDigest::from_bytes([n; 32])
}

fn from(address: &str) -> SocketAddr {
    SocketAddr::new(address.parse().expect("an address"), 7)
}

fn rules(limits: Limits) -> Rules<&'static str, u32> {
    Rules::new(NodeId(1), limits)
}

fn register(rules: &mut Rules<&'static str, u32>, target: u8, source: &str) -> Result<u64, Refusal> {
    rules.register(digest(target), from(source).ip(), "told").map(|registration| registration.generation)
}

#[test]
fn a_caller_is_joined_once_and_a_token_is_worth_nothing_before_and_after() {
    let (mut rules, now) = (rules(LIMITS), Instant::now());
    assert_eq!(rules.opening([1; 32], false), None);
    assert_eq!(rules.call(digest(1), from("192.0.2.1"), 7, now + WAIT), Err(Refusal::Unknown));
    register(&mut rules, 1, "192.0.2.9").expect("registered");
    assert_eq!(rules.opening([1; 32], false), Some(Opening::Initiator(digest(1))));
    assert_eq!(rules.opening([1; 32], true), Some(Opening::Control));
    let token = rules.call(digest(1), from("192.0.2.1"), 7, now + WAIT).expect("waits");
    assert_eq!(rules.opening(*token.expose_bytes(), false), Some(Opening::Claim(token.clone())));
    let claimed = rules.claim(&token, now).expect("joined");
    assert_eq!((claimed.target, claimed.initiator), (digest(1), 7));
    assert_eq!(rules.claim(&token, now).map(|claimed| claimed.initiator), Err(Refusal::Unknown));
    assert_eq!(rules.opening(*token.expose_bytes(), false), None);
}

#[test]
fn who_waits_too_long_is_closed_and_cannot_be_claimed() {
    let (mut rules, now) = (rules(LIMITS), Instant::now());
    register(&mut rules, 1, "192.0.2.9").expect("registered");
    let first = rules.call(digest(1), from("192.0.2.1"), 1, now + WAIT).expect("waits");
    let second = rules.call(digest(1), from("192.0.2.1"), 2, now + 2 * WAIT).expect("waits");
    assert_eq!(rules.next_deadline(), Some(now + WAIT));
    // The claim fails even before `expired` has been called.
    assert!(rules.claim(&first, now + WAIT).is_err());
    assert!(rules.expired(now + WAIT).is_empty());
    assert_eq!((rules.next_deadline(), rules.expired(now + 2 * WAIT)), (Some(now + 2 * WAIT), vec![2]));
    assert!(rules.claim(&second, now).is_err() && rules.next_deadline().is_none());
}

#[test]
fn the_newest_registration_wins_and_the_late_end_of_the_old_one_changes_nothing() {
    let (mut rules, now) = (rules(LIMITS), Instant::now());
    let first = rules.register(digest(1), from("192.0.2.9").ip(), "first").expect("registered");
    let token = rules.call(digest(1), from("192.0.2.1"), 7, now + WAIT).expect("waits");
    let second = rules.register(digest(1), from("192.0.2.9").ip(), "second").expect("registered");
    assert_eq!(second.replaced, Some("first"));
    // The new registration is notified of the initiators that already wait.
    assert_eq!(second.missed, [Notice { token: token.clone(), origin: Some(from("192.0.2.1")) }]);
    assert!(rules.ended(&digest(1), first.generation).is_empty());
    assert_eq!((rules.handle(&digest(1)), rules.counts()), (Some(&"second"), (1, 1)));
    rules.claim(&token, now).expect("joined");
    assert!(rules.ended(&digest(1), second.generation).is_empty());
    assert_eq!(rules.handle(&digest(1)), None);
}

#[test]
fn streams_of_all_registrations_count_together() {
    let (mut rules, now) = (rules(LIMITS), Instant::now());
    let join = |rules: &mut Rules<_, _>| {
        let token = rules.call(digest(1), from("192.0.2.1"), 7, now + WAIT)?;
        rules.claim(&token, now).map(drop)
    };
    for _ in 0..LIMITS.splices_per_target {
        let generation = register(&mut rules, 1, "192.0.2.9").expect("registered");
        assert_eq!(join(&mut rules), Ok(()));
        rules.ended(&digest(1), generation);
    }
    register(&mut rules, 1, "192.0.2.9").expect("registered");
    assert_eq!(join(&mut rules), Err(Refusal::Splices));
    rules.splice_ended(&digest(1));
    assert_eq!(join(&mut rules), Ok(()));
}

#[test]
fn who_waits_for_a_target_that_goes_is_closed_with_it() {
    let (mut rules, now) = (rules(LIMITS), Instant::now());
    let generation = register(&mut rules, 1, "192.0.2.9").expect("registered");
    register(&mut rules, 2, "192.0.2.9").expect("registered");
    for initiator in 0..3 {
        rules.call(digest(1), from("192.0.2.1"), initiator, now + WAIT).expect("waits");
    }
    rules.call(digest(2), from("192.0.2.1"), 9, now + WAIT).expect("waits");
    let mut closed = rules.ended(&digest(1), generation);
    closed.sort_unstable();
    assert_eq!((closed, rules.counts()), (vec![0, 1, 2], (1, 1)));
}

#[test]
fn a_source_that_calls_and_calls_leaves_room_for_others() {
    let (mut rules, now) = (rules(LIMITS), Instant::now());
    register(&mut rules, 1, "192.0.2.9").expect("registered");
    let mut call = |source: &str| rules.call(digest(1), from(source), 0, now + WAIT).map(drop);
    // Both are of one /64.
    let crowd: Vec<_> = (0..64).map(|n| call(if n % 2 == 0 { "2001:db8::1" } else { "2001:db8::2" })).collect();
    assert_eq!(crowd.iter().filter(|called| called.is_ok()).count(), 8);
    assert_eq!(crowd[63], Err(Refusal::WaitingOfSource));
    for source in ["2001:db8:0:1::1", "192.0.2.1", "::ffff:192.0.2.1"] {
        assert_eq!(call(source), Ok(()), "{source}");
    }
    for n in 1..=5 {
        assert_eq!(call(&format!("198.51.100.{n}")), Ok(()));
    }
    assert_eq!(call("198.51.100.9"), Err(Refusal::WaitingForTarget));
}

#[test]
fn targets_are_counted_by_source_and_all_together() {
    let mut rules = rules(LIMITS);
    let first = register(&mut rules, 0, "2001:db8::").expect("registered");
    for n in 1..4 {
        register(&mut rules, n, &format!("2001:db8::{n}")).expect("registered");
    }
    assert_eq!(register(&mut rules, 4, "2001:db8::4"), Err(Refusal::TargetsOfSource));
    // A target that registers again needs no second slot, from any address.
    register(&mut rules, 3, "2001:db8::9").expect("replaced");
    rules.ended(&digest(0), first);
    register(&mut rules, 4, "2001:db8::4").expect("there is room again");
    for n in 5..9 {
        register(&mut rules, n, "192.0.2.1").expect("registered");
    }
    assert_eq!(register(&mut rules, 9, "192.0.2.2"), Err(Refusal::Targets));
    register(&mut rules, 8, "192.0.2.2").expect("replaced");
}

#[test]
fn ten_thousand_callers_leave_nothing_behind() {
    let (mut rules, now) = (rules(LIMITS), Instant::now());
    let generation = register(&mut rules, 1, "192.0.2.9").expect("registered");
    for _ in 0..10_000 {
        let token = rules.call(digest(1), from("192.0.2.1"), 7, now + WAIT).expect("waits");
        rules.claim(&token, now).expect("joined");
        rules.splice_ended(&digest(1));
    }
    assert!(rules.deadlines.is_empty() && rules.waiting.is_empty());
    rules.ended(&digest(1), generation);
    assert!(rules.targets.is_empty());
}

#[derive(Clone, Debug)]
enum Step {
    Register(u8, u8),
    End(usize),
    Call(u8, u8),
    Claim(usize),
    Part(usize),
    Wait(u64),
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        (0..4u8, 0..3u8).prop_map(|(target, source)| Step::Register(target, source)),
        (0..8usize).prop_map(Step::End),
        (0..4u8, 0..3u8).prop_map(|(target, source)| Step::Call(target, source)),
        (0..8usize).prop_map(Step::Claim),
        (0..8usize).prop_map(Step::Part),
        (0..9u64).prop_map(Step::Wait),
    ]
}

proptest! {
    /// In any order of events, every initiator is returned exactly once, and all counts return to zero.
    #[test]
    fn nobody_is_lost_and_nothing_stays(steps in prop::collection::vec(step(), 0..120)) {
        let limits = Limits { targets: 3, targets_per_source: 2, waiting_per_target: 4, waiting_per_source: 1, splices_per_target: 2 };
        let (mut rules, mut now) = (rules(limits), Instant::now());
        let (mut registrations, mut tokens, mut joined) = (Vec::new(), Vec::new(), Vec::new());
        let (mut called, mut returned) = (0, Vec::new());
        for step in steps {
            match step {
                Step::Register(target, source) => {
                    let source = format!("192.0.2.{source}");
                    registrations.extend(register(&mut rules, target, &source).map(|generation| (digest(target), generation)));
                }
                Step::End(nth) if nth < registrations.len() => {
                    let (target, generation) = registrations.swap_remove(nth);
                    returned.extend(rules.ended(&target, generation));
                }
                Step::Call(target, source) => {
                    let origin = from(&format!("198.51.100.{source}"));
                    if let Ok(token) = rules.call(digest(target), origin, called, now + WAIT) {
                        tokens.push(token);
                        called += 1;
                    }
                }
                Step::Claim(nth) if nth < tokens.len() => {
                    let waits = rules.waiting.get(&tokens[nth]).map(|waiting| waiting.initiator);
                    match rules.claim(&tokens.swap_remove(nth), now) {
                        Ok(claimed) => {
                            prop_assert_eq!(waits, Some(claimed.initiator));
                            joined.push(claimed.target);
                            returned.push(claimed.initiator);
                        }
                        // Dropped, which closes it.
                        Err(_) => returned.extend(waits),
                    }
                }
                Step::Part(nth) if nth < joined.len() => rules.splice_ended(&joined.swap_remove(nth)),
                Step::Wait(seconds) => {
                    now += Duration::from_secs(seconds);
                    returned.extend(rules.expired(now));
                }
                _ => {}
            }
            prop_assert!(rules.counts().0 <= limits.targets && rules.deadlines.len() == rules.waiting.len());
            for target in rules.targets.values() {
                prop_assert!(target.splices <= limits.splices_per_target && target.waiting.len() <= limits.waiting_per_target);
                prop_assert!(target.registered.is_some() || target.waiting.is_empty());
            }
        }
        returned.extend(rules.expired(now + WAIT));
        registrations.iter().for_each(|(target, generation)| returned.extend(rules.ended(target, *generation)));
        joined.iter().for_each(|target| rules.splice_ended(target));
        returned.sort_unstable();
        prop_assert_eq!(returned, (0..called).collect::<Vec<_>>());
        prop_assert!(rules.targets.is_empty() && rules.counts() == (0, 0));
    }
}
