#![allow(clippy::disallowed_methods, reason = "tests read their own files")]

use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::process::Command;

use aya::programs::{TestRun as _, TestRunOptions};
use causeway_proto::quicpipe::ConnectionId;
use causeway_test_support::skip;
use nix::sched::{CloneFlags, unshare};

use super::super::peer::PeerAddress;
use super::*;

/// The network of the relay, whose other hosts are at `.9` and `:9`.
const NETWORK: [&str; 8] = [
    "link set lo up",
    "link add out address 02:00:00:00:00:01 type veth peer name far",
    "link set out up",
    "link set far up",
    "addr add 192.0.2.1/24 dev out",
    "addr add 2001:db8::1/64 dev out nodad",
    "neigh add 192.0.2.9 lladdr 02:00:00:00:00:09 dev out",
    "neigh add 2001:db8::9 lladdr 02:00:00:00:00:09 dev out",
];

const PORT: u16 = 7443;
const ID: [u8; 12] = [0x11; 12];

/// The XDP verdicts `XDP_PASS` and `XDP_TX`.
const PASS: u32 = 2;
const SEND_BACK: u32 = 3;
const REDIRECT: u32 = 4;

/// Runs `test` in its own network namespace.
fn in_a_network(test: impl FnOnce() + Send) {
    if Command::new("ip").arg("-V").output().is_err() {
        return skip("ip is not installed (package iproute2)");
    }
    let here = || {
        if let Err(why) = unshare(CloneFlags::CLONE_NEWNET) {
            return skip(format!("no network namespaces: {why}"));
        }
        for arguments in NETWORK {
            let status = Command::new("ip").args(arguments.split(' ')).status().expect("ip runs");
            assert!(status.success(), "ip {arguments}");
        }
        for family in ["ipv4", "ipv6"] {
            fs::write(format!("/proc/sys/net/{family}/conf/all/forwarding"), "1").expect("an option of the namespace");
        }
        test();
    };
    let ended = std::thread::scope(|scope| scope.spawn(here).join());
    ended.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
}

/// The internet checksum of IP and UDP, which is 0xffff for valid data.
fn sum(bytes: &[u8]) -> u16 {
    let words = bytes.chunks(2).map(|word| u32::from(word[0]) << 8 | word.get(1).map_or(0, |low| u32::from(*low)));
    let sum: u32 = words.sum();
    let sum = (sum & 0xffff) + (sum >> 16);
    ((sum & 0xffff) + (sum >> 16)) as u16
}

/// The pseudo-header that the UDP checksum covers.
fn pseudo_header(addresses: &[u8], len: usize) -> Vec<u8> {
    [addresses, &[0, 17], &(len as u16).to_be_bytes()].concat()
}

fn octets(ip: IpAddr) -> Vec<u8> {
    match ip {
        IpAddr::V4(ip) => ip.octets().to_vec(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    }
}

/// An Ethernet frame with a short-header QUIC packet. It has DSCP 46, ECN 1 and a TTL of 64.
fn frame(from: &str, to: &str) -> Vec<u8> {
    let [from, to] = [from, to].map(|address| address.parse::<SocketAddr>().expect("an address"));
    let quic = [&[0x41][..], &ID, &[7; 40]].concat();
    let len = 8 + quic.len();
    let mut udp =
        [&from.port().to_be_bytes()[..], &to.port().to_be_bytes(), &(len as u16).to_be_bytes(), &[0; 2], &quic].concat();
    let addresses = [octets(from.ip()), octets(to.ip())].concat();
    let check = !sum(&[pseudo_header(&addresses, len), udp.clone()].concat());
    udp[6..8].copy_from_slice(&check.to_be_bytes());
    let mut ethernet = vec![2; 12];
    let ip = if from.is_ipv4() {
        let mut ip = [&[0x45, 0xb9][..], &(20 + len as u16).to_be_bytes(), &[0, 7, 0x40, 0, 64, 17, 0, 0], &addresses].concat();
        let check = !sum(&ip);
        ip[10..12].copy_from_slice(&check.to_be_bytes());
        ethernet.extend([0x08, 0x00]);
        ip
    } else {
        ethernet.extend([0x86, 0xdd]);
        [&[0x6b, 0x91, 0x23, 0x45][..], &(len as u16).to_be_bytes(), &[17, 64], &addresses].concat()
    };
    [ethernet, ip, udp].concat()
}

/// The same in a VLAN.
fn tagged(mut frame: Vec<u8>, vlan: u8) -> Vec<u8> {
    frame.splice(12..12, [0x81, 0x00, 0x60, vlan]);
    frame
}

/// The loaded program, with a flow for each address family from port 1000 of a remote host to port 2000 of a
/// neighbour.
struct Site {
    ebpf: Ebpf,
    exits: KernelMap<MapData, u32, [u32; 2]>,
    counts: PerCpuArray<MapData, u64>,
    flows: FlowTable,
}

const FAR: [&str; 2] = ["198.51.100.7:1000", "[2001:db8:7::7]:1000"];
const OURS: [&str; 2] = ["192.0.2.1:7443", "[2001:db8::1]:7443"];
const NEXT: [&str; 2] = ["192.0.2.9:2000", "[2001:db8::9]:2000"];

impl Site {
    fn new(object: &[u8]) -> Self {
        let mut ebpf = load(object, PORT, 10).expect("the kernel takes the program");
        let mut map = |name| ebpf.take_map(name).expect("a map");
        let flows = FlowTable::new(map("ways").try_into().expect("ways"), 10, PORT);
        let (exits, counts) = (map("exits").try_into().expect("exits"), map("counts").try_into().expect("counts"));
        let mut site = Self { ebpf, exits, counts, flows };
        site.exit(0, 0);
        site
    }

    /// Sets the flow entry. An id can have only one.
    fn flow_entry(&mut self, from: &str, at: &str, to: &str) {
        let [from, at, to] = [from, at, to].map(|address| address.parse::<SocketAddr>().expect("an address"));
        let flow_entry =
            self.flows.flow_entry(from, at.ip(), PeerAddress { address: to, ours: Some(at.ip()) }).expect("one family");
        self.flows.add_unmetered(from, ConnectionId::from_bytes(ID), flow_entry);
    }

    /// Makes frames that are routed via `out` leave by interface `by` (0 for `out` itself) in this VLAN.
    fn exit(&mut self, by: u32, vlan: u32) {
        let out = if_nametoindex("out").expect("an interface");
        self.exits.insert(out, [if by == 0 { out } else { by }, vlan], 0).expect("room");
    }

    fn run(&mut self, frame: &[u8]) -> (u32, Vec<u8>) {
        let mut sent = vec![0; frame.len()];
        let options = TestRunOptions { data_in: Some(frame), data_out: Some(&mut sent), ..TestRunOptions::default() };
        let run = program(&mut self.ebpf).expect("the program").test_run(options).expect("it runs");
        (run.return_value, sent)
    }
}

/// Checks the forwarding behaviour of a compiled program.
fn behaves(object: &[u8]) {
    let mut site = Site::new(object);
    for (family, ip_len) in [(0, 20), (1, 40)] {
        let sent = frame(FAR[family], OURS[family]);
        assert_eq!(site.run(&sent), (PASS, sent.clone()), "a way that is not known");
        site.flow_entry(FAR[family], OURS[family], NEXT[family]);
        let (action, left) = site.run(&sent);
        assert_eq!(action, REDIRECT, "{}", FAR[family]);

        // The MAC addresses, IP addresses and ports are rewritten, all checksums are valid, and nothing else has
        // changed.
        let mut expected = frame(OURS[family], NEXT[family]);
        expected[..12].copy_from_slice(&[2, 0, 0, 0, 0, 9, 2, 0, 0, 0, 0, 1]);
        let (ip, udp) = left[14..].split_at(ip_len);
        let addresses = &ip[ip_len - if family == 0 { 8 } else { 32 }..];
        assert_eq!(sum(&[&pseudo_header(addresses, udp.len()), udp].concat()), 0xffff, "the sum of UDP");
        if family == 0 {
            assert_eq!(sum(ip), 0xffff, "the sum of IP");
            (expected[15], expected[22]) = (1, 63);
            expected[24..26].copy_from_slice(&ip[10..12]);
        } else {
            (expected[14], expected[15], expected[21]) = (0x60, 0x11, 63);
        }
        assert_eq!(left, expected, "{}", FAR[family]);

        site.exit(1, 0);
        assert_eq!(site.run(&sent).0, SEND_BACK, "it came in where it leaves");
        site.exit(0, 5);
        assert_eq!(
            (site.run(&sent).0, site.run(&tagged(sent.clone(), 5)).0, site.run(&tagged(sent, 6)).0),
            (PASS, REDIRECT, PASS)
        );
        site.exit(0, 0);
        passes_on_to_the_node(&mut site, family, ip_len);
    }
    let counts: Vec<u64> = (0..4).map(|at| site.counts.get(&at, 0).expect("a counter").iter().sum()).collect();
    // Three of each family, and one without a checksum.
    assert_eq!(counts[..2], [7, 7 * 53], "{counts:?}");
    assert!(counts[2] >= 4 && counts[3] >= 4, "{counts:?}");
}

/// Frames that the program does not handle reach the node unchanged.
fn passes_on_to_the_node(site: &mut Site, family: usize, ip_len: usize) {
    let good = frame(FAR[family], OURS[family]);
    let (ip, udp) = (14, 14 + ip_len);
    let changed = |changes: &[(usize, u8)]| {
        let mut frame = good.clone();
        changes.iter().for_each(|(at, byte)| frame[*at] = *byte);
        frame
    };
    let unfinished = {
        let addresses = if family == 0 { &good[ip + 12..udp] } else { &good[ip + 8..udp] };
        let [high, low] = sum(&pseudo_header(addresses, good.len() - udp)).to_be_bytes();
        changed(&[(udp + 6, high), (udp + 7, low)])
    };
    let mut frames = vec![
        ("another port of the sender", changed(&[(udp, 9)])),
        ("another port of ours", changed(&[(udp + 2, 9)])),
        ("another address of ours", changed(&[(udp - 1, 77)])),
        ("a long header", changed(&[(udp + 8, 0xc1)])),
        ("no QUIC", changed(&[(udp + 8, 0x01)])),
        ("for the relay itself", changed(&[(udp + 9, 0x91)])),
        ("an unknown id", changed(&[(udp + 9, 0x12)])),
        ("another length", changed(&[(udp + 5, 30)])),
        ("cut off", good[..udp + 20].to_vec()),
        ("a sum that a card is to finish", unfinished),
        ("no IP", changed(&[(12, 0x08), (13, 0x06)])),
    ];
    if family == 0 {
        frames.push(("the last hop", changed(&[(ip + 8, 1)])));
        frames.push(("options", changed(&[(ip, 0x46)])));
        frames.push(("a first fragment", changed(&[(ip + 6, 0x20)])));
        frames.push(("another fragment", changed(&[(ip + 7, 1)])));
        frames.push(("TCP", changed(&[(ip + 9, 6)])));
    } else {
        frames.push(("the last hop", changed(&[(ip + 7, 1)])));
        frames.push(("another header between", changed(&[(ip + 6, 0)])));
        frames.push(("no sum, which IPv6 wants", changed(&[(udp + 6, 0), (udp + 7, 0)])));
    }
    for (what, frame) in frames {
        assert_eq!(site.run(&frame), (PASS, frame), "{what}");
    }
    if family == 0 {
        let (action, left) = site.run(&changed(&[(udp + 6, 0), (udp + 7, 0)]));
        assert_eq!((action, &left[udp + 6..udp + 8]), (REDIRECT, &[0, 0][..]), "IPv4 may go without a sum");
    }
    let nobody = ["192.0.2.8:2000", "[2001:db8::8]:2000"][family];
    site.flow_entry(FAR[family], OURS[family], nobody);
    assert_eq!(site.run(&good), (PASS, good.clone()), "a neighbour whose card is not known");
}

/// Compiles the current `xdp/forward.c`. Prints a notice and returns `None` if the tools are missing.
fn compiled() -> Option<Vec<u8>> {
    let has_headers = Path::new("/usr/include/bpf/bpf_helpers.h").exists();
    if !has_headers || ["clang", "llvm-objcopy"].iter().any(|program| Command::new(program).arg("--version").output().is_err()) {
        skip("xdp/forward.c is not compiled again, which needs clang, llvm and libbpf-dev");
        return None;
    }
    let dir = tempfile::tempdir().expect("a directory");
    let object = dir.path().join("forward.o");
    let build = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/ingress/quicpipe/xdp/build");
    let status = Command::new(build).arg(&object).status().expect("it runs");
    assert!(status.success(), "xdp/build: {status}");
    Some(fs::read(object).expect("an object"))
}

#[test]
fn the_program_passes_on_what_goes_a_known_way_and_leaves_all_else_to_the_node() {
    in_a_network(|| {
        behaves(PROGRAM);
        // The source must behave like the committed object.
        if let Some(object) = compiled() {
            behaves(&object);
        }
    });
}

#[test]
fn frames_leave_in_the_vlan_that_they_came_in() {
    let config = "VLAN Dev name\t | VLAN ID\nName-Type: VLAN_NAME_TYPE_RAW_PLUS_VID_NO_PAD\neth0.5         | 5  | eth0\nguests | 77 | eth1\n";
    assert_eq!(vlans_of(config).collect::<Vec<_>>(), [("eth0.5", 5, "eth0"), ("guests", 77, "eth1")]);
    let vlans = [(10, 5, 2), (11, 77, 3)];
    assert_eq!(exits_of(&[2], &vlans, true), [(2, [2, 0]), (10, [2, 5])]);
    assert_eq!(exits_of(&[2], &vlans, false), [(10, [2, 5])], "tags may be hidden");
    assert_eq!(exits_of(&[4], &vlans, false), [(4, [4, 0])]);
}
