//! The named scripts, whose figures are in `docs/benchmarks.md`.

use std::time::Duration;

use causeway_tests_integration::rig::Event::{
    Blip, BreakIpv6, Confine, Join, Kill, MtuHole, PowerCut, PowerOn, RestartWithoutMesh, Start, Upgrade,
};
use causeway_tests_integration::rig::clients::{BUSY, DESK, IDLE, LAPTOP, Pair, ROUTER, TO_SUBNET, UNINVOLVED, WITHOUT_UDP};
use causeway_tests_integration::rig::judge::Script;
use causeway_tests_integration::rig::{Event, FRA, Layout, Link, NYC, SIN};

const PING_INTERVAL: Duration = Duration::from_millis(50);

const NEAR: &[Pair] = &[Pair::busy("nyc to fra", LAPTOP, DESK)];
const FAR: &[Pair] = &[Pair::busy("sin to fra", ROUTER, DESK)];
const NEAR_CONTACT: &[Pair] = &[Pair::idle("nyc to fra", LAPTOP, DESK)];
const FAR_CONTACT: &[Pair] = &[Pair::idle("sin to fra", ROUTER, DESK)];

pub(super) struct Case {
    /// `--case` selects a group or a name.
    pub(super) group: &'static str,
    pub(super) name: &'static str,
    layout: Layout,
    events: &'static [Event],
}

pub(super) const CASES: &[Case] = &[
    Case::new("paths", "blip", &[BUSY], &[Blip(LAPTOP)]),
    Case::new("paths", "nearest", &[BUSY], &[Kill(NYC), Start(NYC)]),
    Case::new("paths", "no mesh", &[BUSY, IDLE], &[RestartWithoutMesh(NYC)]),
    Case::new("paths", "bystanders", &[UNINVOLVED, WITHOUT_UDP, TO_SUBNET], &[PowerCut(SIN), PowerOn(SIN)]),
    Case::new("paths", "unused region", &[UNINVOLVED], &[PowerCut(SIN), PowerOn(SIN)]),
    Case::new("outages", "killed", NEAR, &[Kill(FRA), Start(FRA)]),
    Case::new("outages", "killed, far", FAR, &[Kill(FRA), Start(FRA)]),
    Case::new("outages", "silent", NEAR, &[PowerCut(FRA), PowerOn(FRA)]),
    Case::new("outages", "silent, far", FAR, &[PowerCut(FRA), PowerOn(FRA)]),
    Case::new("outages", "silent, two nodes", NEAR, &[PowerCut(FRA), PowerOn(FRA)]).with_regions(2),
    Case::new("servers", "mtu hole", &[BUSY, IDLE], &[MtuHole(NYC)]),
    Case::new("servers", "broken ipv6", &[BUSY, IDLE], &[BreakIpv6(NYC)]).dual_stack(),
    Case::new("reach", "new region", NEAR, &[Join(SIN)]).with_regions(2),
    Case::new("reach", "one region", NEAR_CONTACT, &[Confine(LAPTOP)]),
    Case::new("reach", "one region, far", FAR_CONTACT, &[Confine(ROUTER)]),
    Case::new("upgrade", "upgrade one", NEAR, &[Upgrade]).with_regions(1),
    Case::new("upgrade", "upgrade two", NEAR, &[Upgrade]).with_regions(2),
    Case::new("upgrade", "upgrade three", NEAR, &[Upgrade]),
    Case::new("upgrade", "upgrade two, plain", NEAR, &[Upgrade]).with_regions(2).unmanaged(),
    Case::new("upgrade", "upgrade three, plain", NEAR, &[Upgrade]).unmanaged(),
];

impl Case {
    const fn new(group: &'static str, name: &'static str, pairs: &'static [Pair], events: &'static [Event]) -> Self {
        Self { group, name, layout: Layout { ping_interval: PING_INTERVAL, ..Layout::with(pairs) }, events }
    }

    const fn with_regions(mut self, regions: usize) -> Self {
        self.layout.regions = regions;
        self
    }

    const fn dual_stack(mut self) -> Self {
        self.layout.is_dual_stack = true;
        self
    }

    const fn unmanaged(mut self) -> Self {
        self.layout.link = Link::Unmanaged;
        self
    }

    pub(super) fn script(&self) -> Script {
        Script { layout: self.layout, events: self.events.to_vec(), is_timed: true }
    }
}
