//! Loads the XDP program `xdp/forward.c` and attaches it to the configured network interfaces (`quicpipe.md` section
//! 7). The peer table manages its flow entries.

use std::path::Path;

use anyhow::{Context as _, ensure};
use aya::maps::{HashMap as KernelMap, MapData, PerCpuArray};
use aya::programs::links::FdLink;
use aya::programs::{self, XdpMode};
use aya::util::KernelVersion;
use aya::{Ebpf, EbpfLoader};
use causeway_secret_file::input;
use nix::net::if_::if_nametoindex;
use parking_lot::Mutex;

use super::ways::{FlowMap, FlowTable};

/// `xdp/forward.c`, compiled by `xdp/build`.
static PROGRAM: &[u8] = aya::include_bytes_aligned!("xdp/forward.o");

/// The oldest supported kernel: the first that detaches an XDP program when the process that attached it exits.
const LINUX: KernelVersion = KernelVersion::new(5, 9, 0);

/// Flow entries for each allowed registration: enough for a few connections in both directions. Only entries in use
/// take memory.
const FLOWS_PER_REGISTRATION: usize = 4;

/// The names of the program's counters, in the order of its array.
const COUNTS: [&str; 4] = ["forwarded", "forwarded_bytes", "new_way", "no_exit"];

/// The XDP attach mode.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Mode {
    /// Native if the drivers support it, otherwise generic.
    #[default]
    Auto,
    /// In the network driver.
    Native,
    /// In the kernel's network stack, which works with any driver.
    Generic,
}

/// Where and how to attach the XDP program.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct XdpSettings {
    /// Empty if XDP is disabled.
    pub(super) interfaces: Vec<String>,
    pub(super) mode: Mode,
}

/// The result of attaching the XDP program.
#[derive(Debug)]
pub(super) enum Xdp {
    /// The program is not attached, for this reason.
    Off(String),
    /// The program is attached.
    On(Attached),
}

/// The attached program.
pub(super) struct Attached {
    interfaces: Vec<String>,
    is_native: bool,
    counts: PerCpuArray<MapData, u64>,
    /// Datagrams and bytes already reported to the metrics.
    reported: Mutex<[u64; 2]>,
    /// Dropping these detaches the program.
    _links: Vec<FdLink>,
}

impl std::fmt::Debug for Attached {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Attached").field("interfaces", &self.interfaces).finish_non_exhaustive()
    }
}

impl Xdp {
    /// Attaches the program, if configured and possible, for a relay on `port` that allows this many registrations.
    pub(super) fn start(settings: &XdpSettings, port: u16, registrations: usize) -> (Self, FlowTable) {
        if settings.interfaces.is_empty() {
            return (Self::Off("quicpipe.xdp lists no network interface".to_owned()), FlowTable::default());
        }
        match attach(settings, port, registrations.saturating_mul(FLOWS_PER_REGISTRATION)) {
            Ok((attached, flows)) => {
                let xdp = Self::On(attached);
                tracing::info!(state = xdp.state(), "attached the quicpipe XDP program");
                (xdp, flows)
            }
            Err(why) => {
                tracing::warn!(
                    why = format!("{why:#}"),
                    "quicpipe.xdp: failed to attach the XDP program; forwarding in user space"
                );
                (Self::Off(format!("quicpipe.xdp: {why:#}")), FlowTable::default())
            }
        }
    }

    /// Describes the state of XDP for operators.
    pub(super) fn state(&self) -> String {
        let Attached { interfaces, is_native, .. } = match self {
            Self::Off(why) => return format!("off: {why}"),
            Self::On(attached) => attached,
        };
        let by = if *is_native { "native mode" } else { "generic mode" };
        let mut state = format!("on at {} in {by}", interfaces.join(", "));
        for (family, name) in [("ipv4", "IPv4"), ("ipv6", "IPv6")] {
            let closed = interfaces.iter().filter(|interface| !may_forward(family, interface));
            let closed: Vec<_> = closed.map(|interface| format!("net.{family}.conf.{interface}.forwarding=1")).collect();
            if !closed.is_empty() {
                state.push_str(&format!("; {name} is forwarded in user space until you set {}", closed.join(" and ")));
            }
        }
        state
    }

    /// The program's counters by name.
    pub(super) fn counts(&self) -> impl Iterator<Item = (String, u64)> {
        let attached = match self {
            Self::Off(_) => None,
            Self::On(attached) => Some(attached),
        };
        attached.into_iter().flat_map(|attached| (0..).zip(COUNTS).map(|(at, name)| (name.to_owned(), attached.count(at))))
    }

    /// Returns the datagrams and bytes that XDP has forwarded since the last call.
    pub(super) fn take_new_traffic(&self) -> [u64; 2] {
        let Self::On(attached) = self else { return [0; 2] };
        let mut reported = attached.reported.lock();
        let before = *reported;
        *reported = [0, 1].map(|at| attached.count(at as u32).max(before[at]));
        [0, 1].map(|at| reported[at] - before[at])
    }
}

impl Attached {
    fn count(&self, at: u32) -> u64 {
        self.counts.get(&at, 0).map_or(0, |cores| cores.iter().sum())
    }
}

/// Whether IP forwarding is enabled on an interface. The program's route lookup fails without it.
fn may_forward(family: &str, interface: &str) -> bool {
    let option = input::read_string(format!("/proc/sys/net/{family}/conf/{interface}/forwarding"));
    option.is_ok_and(|option| option.trim() != "0")
}

fn load(object: &[u8], port: u16, flows: usize) -> anyhow::Result<Ebpf> {
    let (port, flows) = (port.to_be(), u32::try_from(flows).unwrap_or(u32::MAX));
    let mut ebpf = EbpfLoader::new().override_global("relay_port", &port, true).map_max_entries("ways", flows).load(object)?;
    program(&mut ebpf)?.load()?;
    Ok(ebpf)
}

fn program(ebpf: &mut Ebpf) -> anyhow::Result<&mut programs::Xdp> {
    Ok(ebpf.program_mut("forward").context("the eBPF object has no program `forward`")?.try_into()?)
}

fn attach(settings: &XdpSettings, port: u16, flows_max: usize) -> anyhow::Result<(Attached, FlowTable)> {
    ensure!(KernelVersion::current().is_ok_and(|kernel| kernel >= LINUX), "XDP forwarding requires Linux 5.9 or later");
    let names = &settings.interfaces;
    let interfaces =
        names.iter().map(|name| if_nametoindex(name.as_str()).with_context(|| format!("network interface `{name}`")));
    let interfaces = interfaces.collect::<anyhow::Result<Vec<_>>>()?;
    let mut ebpf = load(PROGRAM, port, flows_max)
        .context("loading the XDP program requires root, or CAP_BPF, CAP_PERFMON and CAP_NET_ADMIN")?;
    let mut map = |name| ebpf.take_map(name).with_context(|| format!("the eBPF object has no map `{name}`"));
    let flows: FlowMap = map("ways")?.try_into()?;
    let counts = map("counts")?.try_into()?;
    let mut exits: KernelMap<_, u32, [u32; 2]> = map("exits")?.try_into()?;
    let (links, is_native) = attach_at(program(&mut ebpf)?, names, settings.mode)?;
    let vlans = input::read_string("/proc/net/vlan/config").unwrap_or_default();
    let vlans: Vec<_> = vlans_of(&vlans)
        .filter_map(|(name, vlan, below)| Some((if_nametoindex(name).ok()?, vlan, if_nametoindex(below).ok()?)))
        .collect();
    for (interface, exit) in exits_of(&interfaces, &vlans, is_native) {
        exits.insert(interface, exit, 0)?;
    }
    let attached = Attached { interfaces: names.clone(), is_native, counts, reported: Mutex::default(), _links: links };
    Ok((attached, FlowTable::new(flows, flows_max, port)))
}

/// Attaches the program to all interfaces in the same mode, because a driver that does not run the program does not
/// transmit frames redirected by one that does. Also returns whether the mode is native.
fn attach_at(program: &mut programs::Xdp, names: &[String], mode: Mode) -> anyhow::Result<(Vec<FdLink>, bool)> {
    let mut at_all = |mode| {
        let links = names.iter().map(|name| {
            let link = program.attach(name, mode).with_context(|| format!("network interface `{name}`"))?;
            Ok(program.take_link(link)?.try_into()?)
        });
        links.collect::<anyhow::Result<Vec<FdLink>>>()
    };
    // In native mode, a veth pair drops the frames that the program sends unless its other end also has a program.
    let is_device = |name: &String| Path::new("/sys/class/net").join(name).join("device").exists();
    match mode {
        Mode::Native => return Ok((at_all(XdpMode::Driver)?, true)),
        Mode::Auto if names.iter().all(is_device) => match at_all(XdpMode::Driver) {
            Ok(links) => return Ok((links, true)),
            Err(why) => tracing::debug!(%why, "native XDP is not available on every interface"),
        },
        Mode::Auto | Mode::Generic => {}
    }
    Ok((at_all(XdpMode::Skb)?, false))
}

/// Parses `/proc/net/vlan/config` into the name, VLAN id and parent interface of each VLAN.
fn vlans_of(config: &str) -> impl Iterator<Item = (&str, u32, &str)> {
    config.lines().filter_map(|line| {
        let mut columns = line.split('|').map(str::trim);
        Some((columns.next()?, columns.next()?.parse().ok()?, columns.next()?))
    })
}

/// Maps each interface that a route may name to the interface that transmits the frame and the VLAN id (0 for none).
///
/// A driver may strip a frame's VLAN tag, which the kernel remembers. In generic mode the kernel restores the tag
/// whatever the program does, so frames without a visible tag are left to user space if there are VLANs.
fn exits_of(interfaces: &[u32], vlans: &[(u32, u32, u32)], is_native: bool) -> Vec<(u32, [u32; 2])> {
    let vlans: Vec<_> = vlans.iter().filter(|(_, _, below)| interfaces.contains(below)).collect();
    let plain = interfaces.iter().filter(|_| is_native || vlans.is_empty()).map(|interface| (*interface, [*interface, 0]));
    plain.chain(vlans.iter().map(|(interface, vlan, below)| (*interface, [*below, *vlan]))).collect()
}

#[cfg(test)]
mod tests;
