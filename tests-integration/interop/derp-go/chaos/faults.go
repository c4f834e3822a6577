package main

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"syscall"
	"time"
)

// A fault says how to break something, what clients may lose by it, and what the status must call it.
type fault struct {
	name string
	// A node has at most one fault per part.
	part part
	// inject returns the repair, or nil if only a printed remedy can repair it.
	inject injector
	// harms reports whether the node may fail to provide this kind of service. nil: it must provide all.
	harms func(f *injected, kind serviceKind) bool
	// cuts reports whether one node may be unable to dial another.
	cuts func(f *injected, from, to *node) bool
	// The finding codes that name the cause.
	codes []string
	// If set, no node may report a healthy fleet after this time, even if no client suffers.
	reportedWithin time.Duration

	hasPeer   bool // is between two nodes
	minor     bool // a warning suffices, because dual-stack clients can still relay
	planned   bool // needs no alert
	fleetWide bool // the finding need not name a node
	restarts  bool // replaces the process, and with it the evidence of earlier faults
}

// Parts are repaired in this order, so that a node starts on a working machine.
type part int

const (
	derpPort part = iota
	stunPort
	tlsCertificate
	dnsRecord
	admissionSource
	meshLinks
	disk
	clock
	storedState
	process
	lease
)

// injected is an active fault.
type injected struct {
	*fault
	node, peer *node
	since      time.Time
	repair     func()
}

func (f *injected) String() string {
	if f.peer != nil {
		return fmt.Sprintf("%s(%v,%v)", f.name, f.node, f.peer)
	}
	return fmt.Sprintf("%s(%v)", f.name, f.node)
}

var (
	portCodes   = []string{"port_refused", "port_unreachable"}
	familyCodes = append([]string{"address_unreachable"}, portCodes...)
	linkCodes   = []string{"link_down", "node_unreachable"}
	downCodes   = []string{"node_unreachable", "node_maintenance"}
	diskCodes   = []string{"raft_fault"}
)

// faults are those that schedules choose from.
var faults = []*fault{
	{name: "reject-port", part: derpPort, inject: inputRule("tcp dport 443 reject with tcp reset"), harms: relaying, codes: portCodes},
	{name: "drop-port", part: derpPort, inject: inputRule("tcp dport 443 drop"), harms: relaying, codes: portCodes},
	{name: "close-ipv4", part: derpPort, inject: inputRule("meta nfproto ipv4 tcp dport 443 drop"), harms: only(knownIPv4), codes: familyCodes, minor: true},
	{name: "close-ipv6", part: derpPort, inject: inputRule("meta nfproto ipv6 tcp dport 443 drop"), harms: only(knownIPv6), codes: familyCodes, minor: true},
	{name: "client-mtu", part: derpPort, inject: inputRule("tcp dport 443 meta length > 1400 drop"), harms: relaying, codes: []string{"packet_lost", "tls_failed"}},
	{name: "close-stun", part: stunPort, inject: inputRule("udp dport 3478 drop"), harms: only(stunRequest), codes: []string{"stun_unanswered"}, minor: true},

	{name: "expired-certificate", part: tlsCertificate, harms: everything, codes: []string{"certificate_unusable", "certificate_expired"},
		inject: func(r *round, n, _ *node) func() {
			// A node does not load a certificate that has already expired.
			r.site.ca.issue(n, holdTime-sufferingTime)
			return func() { r.site.ca.issue(n, certificateLifetime) }
		}},
	{name: "untrusted-certificate", part: tlsCertificate, harms: everything, codes: []string{"certificate_unusable", "certificate_untrusted"},
		inject: func(r *round, n, _ *node) func() {
			newCA("Unknown CA").issue(n, certificateLifetime)
			return func() { r.site.ca.issue(n, certificateLifetime) }
		}},

	{name: "no-dns-record", part: dnsRecord, inject: pointDNS(0), harms: everything, codes: []string{"dns_no_address"}},
	{name: "wrong-dns-record", part: dnsRecord, inject: pointDNS(vacantHost), harms: everything, codes: portCodes},

	{name: "admission-down", part: admissionSource, inject: blockAdmission("reject with tcp reset"), harms: only(newLogin), codes: []string{"admission_unavailable"}},
	{name: "admission-hangs", part: admissionSource, inject: blockAdmission("drop"), harms: only(newLogin), codes: []string{"admission_unavailable"}},

	{name: "cut-link", part: meshLinks, hasPeer: true, inject: dropBetween("tcp dport 7443"), cuts: bothWays, codes: linkCodes, reportedWithin: reactionTime},
	{name: "link-mtu", part: meshLinks, hasPeer: true, inject: dropBetween("meta length > 1400"), cuts: bothWays, codes: linkCodes, reportedWithin: sufferingTime},
	{name: "cut-one-way", part: meshLinks, hasPeer: true, codes: linkCodes, reportedWithin: reactionTime,
		inject: func(_ *round, n, peer *node) func() { return peer.dropFrom("tcp dport 7443", n) },
		cuts:   func(f *injected, from, to *node) bool { return from == f.node && to == f.peer }},
	{name: "close-mesh-port", part: meshLinks, inject: inputRule("tcp dport 7443 drop"), cuts: inbound, codes: linkCodes, reportedWithin: reactionTime},
	{name: "isolate", part: meshLinks, cuts: allLinks, codes: linkCodes, reportedWithin: reactionTime,
		inject: func(r *round, n, _ *node) func() { return n.dropFrom("", without(r.nodes, n)...) }},
	{name: "stale-mesh-dns", part: meshLinks, cuts: inbound, codes: linkCodes, restarts: true,
		inject: func(r *round, n, _ *node) func() {
			r.site.setRecord(n.meshName(), vacantHost)
			r.restart(n, func() {})
			return func() { r.site.setRecord(n.meshName(), n.host) }
		}},

	{name: "kill", part: process, inject: stopWith(syscall.SIGKILL), harms: everything, cuts: allLinks, codes: downCodes, reportedWithin: reactionTime},
	stopped,
	{name: "pause", part: process, harms: everything, cuts: allLinks, codes: downCodes, reportedWithin: reactionTime,
		inject: func(_ *round, n, _ *node) func() {
			n.pause(true)
			return func() { n.pause(false) }
		}},

	{name: "slow-disk", part: disk, inject: delaySyncs(300 * time.Millisecond)},
	{name: "stalled-disk", part: disk, inject: delaySyncs(roundTimeout), codes: diskCodes, reportedWithin: sufferingTime},
	// Writes to blocks that are already allocated still succeed, so the node may not notice.
	{name: "full-disk", part: disk, inject: fillDisk},
	{name: "unwritable-disk", part: disk, codes: diskCodes, reportedWithin: reactionTime,
		inject: func(_ *round, n, _ *node) func() {
			// libfaketime needs a few bytes of shared memory.
			n.limitFileSize("128")
			return func() { n.limitFileSize("unlimited") }
		}},
	{name: "restored-disk", part: storedState, restarts: true,
		inject: func(r *round, n, _ *node) func() {
			r.writeSetting()
			r.settings.mayRevert = true
			r.restart(n, func() {
				check(os.RemoveAll(n.dataDir()))
				run("cp -a %s %s", n.path("snapshot"), n.dataDir())
			})
			return nil
		}},

	{name: "clock-behind", part: clock, inject: setClock("-7")},
	{name: "clock-ahead", part: clock, inject: setClock("+2h")},
}

// These are the results of commands.
var (
	stopped    = &fault{name: "stop", part: process, inject: stopWith(syscall.SIGTERM), harms: everything, cuts: allLinks, codes: downCodes, reportedWithin: reactionTime}
	badRelease = &fault{name: "bad-release", part: derpPort, inject: inputRule("tcp dport 443 drop"), harms: relaying, codes: portCodes}
	drained    = &fault{name: "drained", part: lease, harms: everything, codes: []string{"node_maintenance"}, planned: true,
		inject: func(_ *round, n, _ *node) func() {
			return func() {
				eventually(reactionTime, func() bool { return !n.responsive() || n.operate("node undrain .") })
			}
		}}
	split = &fault{name: "split", part: storedState, cuts: allLinks, codes: []string{"fleet_split"}, fleetWide: true, reportedWithin: sufferingTime,
		inject: func(r *round, _, _ *node) func() {
			r.settings.mayRevert = true
			return nil
		}}
)

func everything(*injected, serviceKind) bool      { return true }
func relaying(_ *injected, kind serviceKind) bool { return kind != stunRequest }

func only(harmed serviceKind) func(*injected, serviceKind) bool {
	return func(_ *injected, kind serviceKind) bool { return kind == harmed }
}

func inbound(f *injected, _, to *node) bool     { return to == f.node }
func allLinks(f *injected, from, to *node) bool { return from == f.node || to == f.node }
func bothWays(f *injected, from, to *node) bool {
	return allLinks(f, from, to) && (from == f.peer || to == f.peer)
}

type injector = func(r *round, n, peer *node) func()

func inputRule(rule string) injector {
	return func(_ *round, n, _ *node) func() { return n.firewall("input", rule) }
}

func blockAdmission(verdict string) injector {
	return func(_ *round, n, _ *node) func() {
		return n.firewall("output", fmt.Sprintf("tcp dport %d %s", admissionPort, verdict))
	}
}

func dropBetween(match string) injector {
	return func(_ *round, n, peer *node) func() {
		here, there := n.dropFrom(match, peer), peer.dropFrom(match, n)
		return func() { here(); there() }
	}
}

func pointDNS(host byte) injector {
	return func(r *round, n, _ *node) func() {
		r.site.setRecord(n.hostName(), host)
		return func() { r.site.setRecord(n.hostName(), n.host) }
	}
}

func stopWith(signal syscall.Signal) injector {
	return func(_ *round, n, _ *node) func() {
		n.stop(signal)
		return n.start
	}
}

func delaySyncs(delay time.Duration) injector {
	return func(_ *round, n, _ *node) func() {
		n.delaySyncs(delay)
		return func() { n.delaySyncs(0) }
	}
}

func fillDisk(_ *round, n, _ *node) func() {
	file := must(os.Create(n.path("disk/filler")))
	defer file.Close()
	for block := make([]byte, 1<<20); ; {
		_, err := file.Write(block)
		if errors.Is(err, syscall.ENOSPC) {
			return func() { check(os.Remove(file.Name())) }
		}
		check(err)
	}
}

func setClock(offset string) injector {
	return func(_ *round, n, _ *node) func() {
		if !strings.Contains(n.procFile("maps"), "libfaketime") {
			panic("clock faults need a dynamically linked causewayd")
		}
		writeFile(n.path("clock"), offset)
		return func() { writeFile(n.path("clock"), "+0") }
	}
}

// fits reports whether a fleet has the part that the fault breaks.
func (f *fault) fits(l layout) bool {
	return (f.part != meshLinks || l.size > 1) && (f.part != tlsCertificate || l.tls == publicCA)
}
