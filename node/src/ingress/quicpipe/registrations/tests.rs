use super::super::budget::{Rates, TenantLimits};
use super::super::table::MEMORY;
use super::super::ways::FlowMap;
use super::*;
use causeway_test_support::skip;

const IDLE: Duration = Duration::from_secs(120);
const DAY: Duration = Duration::from_secs(86_400);
const OURS: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 100));

fn grant(subject: &str, now: Instant) -> Grant {
    Grant {
        subject: subject.into(),
        tenant: NameId::of("t"),
        network: "t".into(),
        peers: Arc::new([]),
        until: now + DAY,
        registrations: 100,
        rates: Rates::default(),
        tenant_limits: TenantLimits::default(),
        open_ingress: false,
    }
}

fn at(port: u16) -> PeerAddress {
    PeerAddress { address: SocketAddr::from(([192, 0, 2, 1], port)), ours: Some(OURS) }
}

/// A table with two peers, `a` at port 1 and `b` at port 2.
struct Pair {
    table: Registrations,
    now: Instant,
    a: PeerKey,
    b: PeerKey,
}

impl Pair {
    fn new() -> Self {
        let now = Instant::now();
        let pair = Self { table: Registrations::new(10, now), now, a: PeerKey::generate(), b: PeerKey::generate() };
        pair.register(&pair.a, grant("a", now), 1).expect("registered");
        pair.register(&pair.b, grant("b", now), 2).expect("registered");
        pair
    }

    fn register(&self, key: &PeerKey, grant: Grant, port: u16) -> Result<RegistrationId, Refusal> {
        self.table.register(Registration::new(key.clone(), 10), grant, IDLE, at(port), self.now)
    }

    fn route(&self, from: u16, to: &ConnectionId) -> Result<PeerAddress, Lost> {
        match self.table.route(at(from).address, to, 1, 1200, self.now) {
            Ok(Route::Here(location)) => Ok(location),
            Ok(_) => Err(Lost::UnknownId),
            Err(why) => Err(why),
        }
    }

    fn to_b(&self, counter: u32) -> Result<PeerAddress, Lost> {
        self.route(1, &self.b.id(counter))
    }
}

#[test]
fn packets_go_between_those_who_are_registered() {
    let pair = Pair::new();
    assert_eq!(pair.to_b(1), Ok(at(2)));
    assert_eq!(pair.route(2, &pair.a.id(10)), Ok(at(1)));
    assert_eq!(pair.route(3, &pair.a.id(1)), Err(Lost::UnknownSource));
    assert_eq!(pair.route(1, &PeerKey::generate().id(1)), Err(Lost::UnknownId));
}

/// A long connection uses one id after another.
#[test]
fn ids_follow_a_peer_as_it_uses_newer_ones_and_stay_few() {
    let pair = Pair::new();
    for counter in 1..=2000 {
        assert_eq!(pair.to_b(counter), Ok(at(2)), "id {counter}");
    }
    assert_eq!(pair.to_b(2000 - IDS_BEHIND), Ok(at(2)));
    assert_eq!(pair.to_b(2000 - IDS_BEHIND - 1), Err(Lost::UnknownId));
    let ids = pair.table.table.read().ids.len();
    assert!(ids <= 2 * (IDS_BEHIND + IDS_AHEAD + 1) as usize, "{ids} ids");
    // A peer that moves keeps its window of ids.
    pair.register(&pair.b, grant("b", pair.now), 5).expect("registered");
    assert_eq!(pair.to_b(2001), Ok(at(5)));
    assert_eq!(pair.route(2, &pair.a.id(1)), Err(Lost::UnknownSource));
}

/// For example, after the relay has restarted.
#[test]
fn who_comes_with_many_ids_behind_him_is_taken_where_he_is() {
    let pair = Pair::new();
    let key = PeerKey::generate();
    let mut late = Registration::new(key.clone(), 16);
    late.first = 5000;
    pair.table.register(late, grant("b", pair.now), IDLE, at(3), pair.now).expect("registered");
    let to = |counter| pair.route(1, &key.id(counter));
    assert_eq!((to(4999), to(5000), to(5047), to(5048)), (Err(Lost::UnknownId), Ok(at(3)), Ok(at(3)), Ok(at(3))));
    let mut far = Registration::new(key, 1);
    far.first = u32::MAX;
    pair.table.register(far, grant("b", pair.now), IDLE, at(3), pair.now).expect("registered");
}

#[test]
fn a_key_belongs_to_whoever_registered_it_first_also_for_a_while_after_its_end() {
    let mut pair = Pair::new();
    assert_eq!(pair.register(&pair.b, grant("a", pair.now), 1), Err(Refusal::Owned));
    assert_eq!(pair.to_b(1), Ok(at(2)));
    let id = pair.b.registration();
    assert!(!pair.table.release(&id, "a", pair.now) && pair.table.release(&id, "b", pair.now));
    assert_eq!(pair.to_b(1), Err(Lost::UnknownId));
    assert_eq!(pair.register(&pair.b, grant("a", pair.now), 1), Err(Refusal::Owned));
    pair.now += MEMORY;
    pair.table.expire(pair.now);
    pair.register(&pair.b, grant("a", pair.now), 1).expect("it is nobody's any more");
}

#[test]
fn who_sends_stays_and_who_has_not_begun_may_wait() {
    let mut pair = Pair::new();
    pair.now += FIRST_LIFE / 2;
    assert_eq!(pair.table.expire(pair.now), []);
    // From now on `a` has sent something; being sent to does not count.
    for _ in 0..4 {
        assert_eq!(pair.to_b(1), Ok(at(2)));
        pair.now += IDLE * 3 / 4;
        pair.table.expire(pair.now);
    }
    assert_eq!(pair.table.count(), 1, "the other one has never sent anything, for more than ten minutes");
    pair.now += IDLE;
    assert_eq!((pair.table.expire(pair.now).len(), pair.table.count()), (1, 0));
    let table = pair.table.table.read();
    assert!(table.ids.len() == 0 && table.sources.is_empty() && table.subjects.is_empty() && table.tenants.is_empty());
}

#[test]
fn a_token_ends_what_it_allowed() {
    let mut pair = Pair::new();
    pair.register(&pair.b, Grant { until: pair.now + IDLE / 2, ..grant("b", pair.now) }, 2).expect("registered");
    pair.now += IDLE / 2;
    assert_eq!(pair.table.expire(pair.now), [pair.b.registration()]);
    assert_eq!(pair.to_b(1), Err(Lost::UnknownId));
}

#[test]
fn tenants_are_apart_unless_one_lets_the_other_in() {
    let pair = Pair::new();
    let other = |peers: &[NameId]| Grant { tenant: NameId::of("u"), peers: peers.into(), ..grant("b", pair.now) };
    pair.register(&pair.b, other(&[]), 2).expect("registered");
    assert_eq!(pair.to_b(1), Err(Lost::NotAllowed));
    pair.register(&pair.b, other(&[NameId::of("t")]), 2).expect("registered");
    assert_eq!(pair.to_b(1), Ok(at(2)));
    assert_eq!(pair.route(2, &pair.a.id(1)), Err(Lost::NotAllowed), "it holds one way");

    let mut only = Registration::new(pair.b.clone(), 10);
    only.peer = Some(pair.a.registration());
    pair.table.register(only, grant("b", pair.now), IDLE, at(2), pair.now).expect("registered");
    assert_eq!(pair.to_b(1), Ok(at(2)));
    let third = PeerKey::generate();
    pair.register(&third, grant("c", pair.now), 3).expect("registered");
    assert_eq!(pair.route(3, &pair.b.id(1)), Err(Lost::NotAllowed));
}

#[test]
fn registrations_and_rates_have_limits() {
    let mut pair = Pair::new();
    let one = || Grant { registrations: 1, ..grant("one", pair.now) };
    pair.register(&PeerKey::generate(), one(), 3).expect("registered");
    assert_eq!(pair.register(&PeerKey::generate(), one(), 3), Err(Refusal::TooMany));
    while pair.table.count() < 10 {
        pair.register(&PeerKey::generate(), grant("many", pair.now), 4).expect("registered");
    }
    assert_eq!(pair.register(&PeerKey::generate(), grant("many", pair.now), 4), Err(Refusal::Full));

    let slow = Grant { rates: Rates { packets: 1000, bytes: 0 }, ..grant("b", pair.now) };
    pair.register(&pair.b, slow, 2).expect("registered");
    let mut sent = 0;
    for _ in 0..10_000 {
        sent += u32::from(pair.to_b(1).is_ok());
        pair.now += Duration::from_micros(500);
    }
    assert!((4900..=5300).contains(&sent), "{sent} packets in 5 s at 1,000 in a second");
}

/// Counts the 1,200-byte packets that get from `a` to `b` in 5 s, sent in batches of `run` at twice
/// the allowed rate.
fn sent(pair: &mut Pair, per_second: usize, run: usize) -> usize {
    let (mut sent, to) = (0, pair.b.id(1));
    for _ in 0..10 * per_second / run {
        let went = pair.table.route(at(1).address, &to, run, run * 1200, pair.now);
        sent += if went.is_ok() { run } else { 0 };
        pair.now += Duration::from_secs(1) * run as u32 / (2 * per_second) as u32;
    }
    sent
}

#[test]
fn a_rate_holds_however_packets_come() {
    for (rates, run) in [
        (Rates { packets: 1000, bytes: 0 }, 1),
        (Rates { packets: 1000, bytes: 0 }, 500),
        (Rates { packets: 0, bytes: 1_200_000 }, 1),
        (Rates { packets: 1000, bytes: 1_200_000 }, 40),
    ] {
        let mut pair = Pair::new();
        pair.register(&pair.b, Grant { rates, ..grant("b", pair.now) }, 2).expect("registered");
        let first = sent(&mut pair, 1000, run);
        assert!((4900..=5250 + run).contains(&first), "{first} packets in 5 s at 1,000 in a second, {run} at once");
        while pair.to_b(1).is_ok() {}
        // Registering again does not refill the budget.
        pair.register(&pair.b, Grant { rates, ..grant("b", pair.now) }, 2).expect("registered");
        assert_eq!(pair.to_b(1), Err(Lost::Rate));
    }
}

#[test]
fn a_tenant_has_limits_for_all_its_peers_together() {
    let mut pair = Pair::new();
    let limited = |subject: &str, registrations, packets, now| Grant {
        tenant_limits: TenantLimits { registrations, packets, bytes: None },
        ..grant(subject, now)
    };
    pair.register(&PeerKey::generate(), limited("c", Some(3), Some(1000), pair.now), 3).expect("the third");
    // A token without tenant limits is bound by those that other tokens have set.
    assert_eq!(pair.register(&PeerKey::generate(), grant("d", pair.now), 4), Err(Refusal::TenantFull));
    pair.register(&pair.b, grant("b", pair.now), 2).expect("he has a place");
    let other = Grant { tenant: NameId::of("u"), peers: Arc::new([NameId::of("t")]), ..grant("e", pair.now) };
    let third = PeerKey::generate();
    pair.register(&third, other, 5).expect("another tenant");

    // Both peers have the same tenant, which is charged once.
    let went = sent(&mut pair, 1000, 1);
    assert!((4900..=5300).contains(&went), "{went} packets in 5 s at 1,000 in a second");
    while pair.to_b(1).is_ok() {}
    assert_eq!([pair.to_b(1), pair.route(1, &third.id(1))], [Err(Lost::TenantRate); 2]);
    pair.register(&pair.a, limited("a", None, Some(0), pair.now), 1).expect("registered");
    assert_eq!(sent(&mut pair, 1000, 1), 10_000, "the limit was taken away");
}

/// For tests of programs that do not register.
#[test]
fn whoever_opens_his_door_is_reached_by_everybody_at_his_node() {
    let pair = Pair::new();
    let open = || Grant { tenant: NameId::of("u"), open_ingress: true, ..grant("b", pair.now) };
    assert_eq!(pair.route(3, &pair.b.id(1)), Err(Lost::UnknownSource), "it is closed unless a token says so");
    pair.register(&pair.b, open(), 2).expect("registered");
    assert_eq!([pair.to_b(1), pair.route(3, &pair.b.id(1))], [Ok(at(2)); 2]);
    assert_eq!(pair.route(3, &pair.a.id(1)), Err(Lost::UnknownSource));
    let mut only = Registration::new(pair.b.clone(), 10);
    only.peer = Some(pair.a.registration());
    pair.table.register(only, open(), IDLE, at(2), pair.now).expect("registered");
    assert_eq!((pair.to_b(1), pair.route(3, &pair.b.id(1))), (Ok(at(2)), Err(Lost::UnknownSource)));
}

/// The XDP map has entries for flows that were forwarded, and none for flows that are no longer
/// allowed.
#[test]
fn the_kernel_follows_peers_that_come_move_and_end() {
    let kernel = match FlowMap::create(100, 0) {
        Ok(kernel) => kernel,
        Err(why) => return skip(format!("the kernel takes no ways from this user: {why}")),
    };
    let mut pair = Pair::new();
    pair.table = pair.table.with_flows(FlowTable::new(kernel, 100, 7443));
    let leave = |pair: &Pair, from, to: ConnectionId| {
        pair.table.offload_to_xdp(at(from).address, OURS, &to);
        let flows = &pair.table.table.read().flows;
        assert_eq!(flows.count(), flows.count_in_kernel());
        flows.count()
    };
    let (a, b) = (pair.a.id(1), pair.b.id(1));
    assert_eq!([leave(&pair, 1, b), leave(&pair, 1, b), leave(&pair, 2, a), leave(&pair, 3, b)], [1, 1, 2, 2]);
    assert_eq!(leave(&pair, 1, PeerKey::generate().id(1)), 2);

    pair.register(&pair.b, grant("b", pair.now), 5).expect("registered");
    assert_eq!((pair.table.flows(), leave(&pair, 1, b)), (0, 1), "it has moved");
    (1..200).for_each(|counter| assert_eq!(pair.to_b(counter), Ok(at(5))));
    assert_eq!(pair.table.flows(), 0, "its first id does not hold any more");
    let b = pair.b.id(199);
    for grant in [
        Grant { rates: Rates { packets: 1000, bytes: 0 }, ..grant("b", pair.now) },
        Grant { tenant: NameId::of("u"), ..grant("b", pair.now) },
    ] {
        pair.register(&pair.b, grant, 5).expect("registered");
        assert_eq!(leave(&pair, 1, b), 0);
    }

    // A new tenant limit also applies to peers that are already registered.
    pair.register(&pair.b, grant("b", pair.now), 5).expect("registered");
    assert_eq!(leave(&pair, 1, b), 1);
    let limit = |packets| {
        let tenant_limits = TenantLimits { packets: Some(packets), ..TenantLimits::default() };
        pair.register(&PeerKey::generate(), Grant { tenant_limits, ..grant("c", pair.now) }, 6).expect("registered");
    };
    limit(1000);
    assert_eq!([pair.table.flows(), leave(&pair, 1, b)], [0, 0]);
    limit(0);

    // A peer whose packets XDP forwards is not idle, although user space sees none of them.
    pair.register(&pair.b, grant("b", pair.now), 5).expect("registered");
    assert_eq!((pair.to_b(199), leave(&pair, 1, b)), (Ok(at(5)), 1));
    pair.now += IDLE;
    assert_eq!(pair.table.expire(pair.now), []);
    assert!(pair.table.release(&pair.b.registration(), "b", pair.now));
    pair.now += IDLE;
    assert_eq!((pair.table.flows(), pair.table.expire(pair.now)), (0, vec![pair.a.registration()]));
}

/// A connection uses one id after another, and the kernel has room for a few of them.
#[test]
fn ways_that_nothing_goes_make_room() {
    let Ok(kernel) = FlowMap::create(100, 0) else { return skip("the kernel takes no ways from this user") };
    let mut flows = FlowTable::new(kernel, 100, 7443);
    let (key, from) = (PeerKey::generate(), at(1).address);
    let fresh = flows.flow_entry(from, OURS, at(2)).expect("one family");
    let mut old = fresh;
    // Last used at boot time.
    old[72..80].copy_from_slice(&0u64.to_ne_bytes());
    (1..=7).for_each(|counter| flows.add_unmetered(from, key.id(counter), old));
    flows.add_unmetered(from, key.id(8), fresh);
    assert_eq!(flows.count(), 8);
    flows.add_unmetered(from, key.id(9), fresh);
    assert_eq!((flows.count(), flows.count_in_kernel()), (2, 2));
    assert!(flows.silence(&from).is_some_and(|silence| silence < IDLE) && flows.silence(&at(2).address).is_none());
}

/// Two keys on one socket do not displace each other.
#[test]
fn a_program_may_register_several_keys_at_one_socket() {
    let pair = Pair::new();
    let second = PeerKey::generate();
    pair.register(&second, grant("a", pair.now), 1).expect("registered");
    assert!(pair.table.release(&second.registration(), "a", pair.now));
    assert_eq!(pair.to_b(1), Ok(at(2)));
}

/// Nodes `a` and `b` each have a peer, and the second peer moves to a third node.
#[test]
fn nodes_find_a_peer_once_and_follow_it() {
    let now = Instant::now();
    let [a, b, c] = [(); 3].map(|()| Registrations::new(10, now));
    let [caller, called] = [(); 2].map(|()| PeerKey::generate());
    let register = |table: &Registrations, key: &PeerKey, port| {
        table.register(Registration::new(key.clone(), 10), grant("s", now), IDLE, at(port), now).expect("registered")
    };
    let party = Party { registration: register(&a, &caller, 1), tenant: NameId::of("t") };
    let id = register(&b, &called, 2);
    let from_a = |counter| a.route(at(1).address, &called.id(counter), 1, 1200, now);

    // The first packet goes to all nodes, and the peer's node replies with its key.
    assert_eq!(from_a(40), Ok(Route::Anywhere(party)));
    assert_eq!(
        (b.arrive(&party, &called.id(40), 1, 1200, 1, now), c.arrive(&party, &called.id(40), 1, 1200, 1, now)),
        (Ok(Route::Here(at(2))), Err(Lost::UnknownId))
    );
    let Some(Record::Found { key, newest: 40 }) = b.search_reply(&called.id(40)) else { panic!("it is here") };
    a.learn(key, 40, now);
    for counter in [1, 40, 72, 104, 136] {
        assert_eq!(from_a(counter), Ok(Route::Node(id, party)), "id {counter}");
        b.arrive(&party, &called.id(counter), 1, 1200, 1, now).expect("here");
    }
    assert!(c.search_reply(&called.id(40)).is_none() && a.search_reply(&called.id(136)).is_none(), "who has it tells");

    // The peer moves. No other subject may take it over, and packets in flight follow it.
    assert_eq!(b.give(&id, NameId::of("thief"), now), Record::Refused);
    assert_eq!(b.give(&id, NameId::of("s"), now), Record::Taken { newest: 136 });
    c.learn(called.clone(), 136, now);
    register(&c, &called, 3);
    assert_eq!(b.arrive(&party, &called.id(140), 1, 1200, 1, now), Ok(Route::Node(id, party)));
    assert_eq!(c.arrive(&party, &called.id(140), 1, 1200, 1, now), Ok(Route::Here(at(3))));
    assert_eq!((b.count(), c.count()), (0, 1));
    assert_eq!(b.give(&id, NameId::of("s"), now), Record::Taken { newest: 0 });

    // A node that missed the handover finds out from the claims.
    register(&b, &called, 2);
    assert_eq!((b.leave(|_| false, now), b.leave(|peer| *peer == id, now), b.count()), (vec![], vec![id], 0));

    // A packet that has reached the hop limit is not forwarded again, and one beyond the limit is
    // dropped.
    let after = |table: &Registrations, hops| table.arrive(&party, &called.id(140), 1, 1200, hops, now);
    assert_eq!((after(&b, 2), after(&c, 2), after(&c, 3)), (Err(Lost::Hops), Ok(Route::Here(at(3))), Err(Lost::Hops)));

    let strange = Party { tenant: NameId::of("u"), ..party };
    assert_eq!(c.arrive(&strange, &called.id(140), 1, 1200, 1, now), Err(Lost::NotAllowed));
    assert_eq!(a.expire(now + ELSEWHERE_LIFE), [party.registration]);
    assert!(a.table.read().ids.len() == 0);
}

/// A peer that sends to random ids cannot make the whole fleet search for them.
#[test]
fn other_nodes_are_asked_a_few_times_in_a_second() {
    let pair = Pair::new();
    let asked =
        |now| (0..100).filter(|_| pair.table.route(at(1).address, &PeerKey::generate().id(1), 1, 1200, now).is_ok()).count();
    assert_eq!((asked(pair.now), asked(pair.now + Duration::from_secs(1))), (10, 10));

    // Many keys, or many neighbouring addresses, do not raise that limit.
    let table = Registrations::new(1000, pair.now);
    let from = |host| PeerAddress { address: SocketAddr::from(([198, 51, 100, host], 1)), ours: Some(OURS) };
    for host in 0..100 {
        let asked = Registration::new(PeerKey::generate(), 1);
        table.register(asked, grant("many", pair.now), IDLE, from(host), pair.now).expect("registered");
    }
    let ask = |host| table.route(from(host).address, &PeerKey::generate().id(1), 1, 1200, pair.now);
    let asked = (0..1000).filter(|at| ask((at % 100) as u8).is_ok()).count();
    assert_eq!((asked as u64, ask(0)), (NETWORK_SEEKS.burst, Err(Lost::Unsought)));
}
