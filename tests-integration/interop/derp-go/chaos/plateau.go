package main

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"slices"
	"sync/atomic"
	"syscall"
	"time"

	"go4.org/mem"
	"tailscale.com/derp"
	"tailscale.com/types/key"
)

// The bounds of "Growth over time" in docs/scale.md.
const (
	peakMemoryMax = 150_000_000
	// From the fourth sixth of the keys to the last.
	lateGrowthMax = 10_000_000
)

const (
	plateauSamples = 60
	plateauWorkers = 64
	// Some memory depends on the rate of logins, so a faster machine must not raise it.
	keysPerSecondMax = 2000
	// A slower run times out.
	keysPerSecondMin = 100
)

var plateauSchedule = schedule{name: "plateau", layout: trio, diskSize: "2g", extraConfig: `derp = { plain_http_listen = "0.0.0.0:80", plain_http_serves_derp = true }
limits = { accepts_per_second_per_source = 10000, accepts_per_second_per_core = 10000 }
`}

// runPlateau reports whether the nodes' memory levels off while clients with new keys come and go.
func runPlateau() bool {
	return runSoakCase(plateauSchedule, time.Duration(*keyCount/keysPerSecondMin)*time.Second, (*soak).plateau)
}

// plateau returns a summary.
func (s *soak) plateau() string {
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	residents := s.startResidents(ctx)
	samples := newSampleFile()
	defer samples.Close()
	keysPerSample := int64(*keyCount/plateauSamples + 1)
	for i := range int64(plateauSamples) {
		err := s.visitBriefly(keysPerSample, residents)
		if err == nil {
			err = s.sampleAll(samples)
		}
		if err != nil {
			violate(survival, "%v", err)
			return err.Error()
		}
		note("%d keys: %s", (i+1)*keysPerSample, join(s.subjects))
	}
	stop()
	s.checkIdle()
	s.checkAccounting()
	s.checkOutput()
	s.checkRestart(s.subjects[len(s.subjects)-1], samples)
	summary := fmt.Sprint(plateauSamples*keysPerSample, " keys")
	for _, p := range s.subjects {
		summary += "; " + p.checkPlateau()
	}
	return summary
}

// checkRestart samples the peaks of a usage report, and of a node that has to fetch all approvals from the others.
func (s *soak) checkRestart(p *subject, samples io.Writer) {
	if !p.node.operate("--timeout 5m usage --by network") {
		violate(survival, "the usage report fails")
	}
	check(p.sample(s.site, samples))
	p.node.stop(syscall.SIGTERM)
	file := p.node.dataDir() + "/approvals"
	size := must(os.Stat(file)).Size()
	check(os.Remove(file))
	p.node.start()
	p.pid = p.node.process.Pid
	if !eventually(recoveryTime, func() bool {
		fetched, err := os.Stat(file)
		// A full table forgets a quarter of its keys.
		return err == nil && fetched.Size() > size*7/10
	}) {
		violate(survival, "%s does not fetch the approvals after a restart", p.name)
	}
	check(s.sampleAll(samples))
}

// checkPlateau returns a summary.
func (p *subject) checkPlateau() string {
	before, after := p.untilSixth(4).level(memory), p.untilSixth(6).level(memory)
	peak := slices.Max(sorted(p.samples, peakMemory))
	if after-before > lateGrowthMax {
		violate(growth, "%s %s: grew from %d by %d, of at most %d", p.name, memory, before, after-before, lateGrowthMax)
	}
	if peak > peakMemoryMax {
		violate(growth, "%s %s: reached %d, of at most %d", p.name, peakMemory, peak, peakMemoryMax)
	}
	return fmt.Sprintf("%s %d MB, then %d MB, peak %d MB", p.name, before/1e6, after/1e6, peak/1e6)
}

// visitBriefly completes this many visits. It repeats those that fail, within a limit that allows for a busy machine.
func (s *soak) visitBriefly(count int64, residents []key.NodePublic) error {
	var begun, failed atomic.Int64
	start := time.Now()
	work := func(struct{}) error {
		for i := begun.Add(1); i <= count; i = begun.Add(1) {
			time.Sleep(time.Until(start.Add(time.Duration(i) * time.Second / keysPerSecondMax)))
			for {
				err := s.briefVisit(oneOf(s.nodes), oneOf(residents))
				if err == nil {
					break
				}
				if failed.Add(1) > plateauWorkers+count/20 {
					return fmt.Errorf("too many visits fail: %w", err)
				}
			}
		}
		return nil
	}
	return cmp.Or(inParallel(make([]struct{}, plateauWorkers), work)...)
}

// briefVisit logs in with a new key, exchanges a packet with a resident, and leaves. TLS and upstream's client would double its cost.
func (s *soak) briefVisit(n *node, resident key.NodePublic) error {
	connection, err := net.DialTimeout("tcp", netip.AddrPortFrom(ipv4(n.host), 80).String(), attemptInterval)
	if err != nil {
		return err
	}
	defer connection.Close()
	check(connection.SetDeadline(time.Now().Add(attemptInterval)))
	// Sockets in TIME_WAIT would use up the ports.
	check(connection.(*net.TCPConn).SetLinger(0))
	if _, err := io.WriteString(connection, "GET /derp HTTP/1.1\r\nHost: relay\r\nConnection: Upgrade\r\nUpgrade: DERP\r\nDerp-Fast-Start: 1\r\n\r\n"); err != nil {
		return err
	}
	reader, writer := bufio.NewReader(connection), bufio.NewWriter(connection)
	for {
		kind, size, err := derp.ReadFrameHeader(reader)
		if err != nil {
			return err
		}
		payload := make([]byte, min(size, derp.MaxPacketSize))
		if _, err := io.ReadFull(reader, payload); err != nil {
			return err
		}
		switch kind {
		case derp.FrameServerKey:
			server := key.NodePublicFromRaw32(mem.B(bytes.TrimPrefix(payload, []byte(derp.Magic))))
			private := key.NewNode()
			public := private.Public()
			s.site.admitted.Store(public, true)
			err = derp.WriteFrame(writer, derp.FrameClientInfo, append(public.AppendTo(nil), private.SealTo(server, []byte(`{"version":2}`))...))
		case derp.FrameServerInfo:
			err = derp.WriteFrame(writer, derp.FrameSendPacket, append(resident.AppendTo(nil), "hello"...))
		case derp.FrameRecvPacket:
			return nil
		}
		if err != nil {
			return err
		}
	}
}
