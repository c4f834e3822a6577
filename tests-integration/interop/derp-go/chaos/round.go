package main

import (
	"cmp"
	"context"
	"encoding/json"
	"io"
	"os"
	"os/signal"
	"slices"
	"syscall"
	"time"

	"tailscale.com/tailcfg"
	"tailscale.com/types/key"
)

const (
	// Routes and status reflect a dead node or link within reactionTime.
	reactionTime = 15 * time.Second
	// An outage that lasts for sufferingTime must be reported.
	sufferingTime = time.Minute
	// holdTime is how long a stage with a new fault lasts.
	holdTime     = sufferingTime + 5*time.Second
	pollInterval = 5 * time.Second
	// A fleet without faults is healthy within recoveryTime, which allows for a change of voters.
	recoveryTime = 2 * time.Minute
)

// A round runs one schedule on a new fleet.
type round struct {
	schedule
	site    *site
	clients *clients
	control *controlServer // nil without a link
	nodes   []*node        // in the order of a step's targets

	active           []*injected
	reached          []*fault
	suffered         bool
	namedForEviction map[*node]bool
	// Each observer's best verdict towards the end of the previous stage.
	verdicts map[*node]status
	settings settings
	records  map[*node]record
	revoked  map[*node]key.NodePrivate
}

// newRound sets up this process and its namespaces for a round.
func newRound(s schedule) *round {
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin)
		os.Exit(1)
	}()
	// Nodes inherit this, so that a write beyond the file size limit fails instead of killing them.
	signal.Ignore(syscall.SIGXFSZ)
	r := &round{schedule: s, site: newSite(), namedForEviction: map[*node]bool{}, revoked: map[*node]key.NodePrivate{}}
	r.clients = newClients(r.site)
	return r
}

// runRound reports whether the round passed.
func runRound(s schedule) bool {
	r := newRound(s)
	if !r.form() {
		return false
	}
	ctx, stopClients := context.WithCancel(context.Background())
	defer stopClients()
	if s.oldMap != nil {
		r.runWithOldMap(ctx)
		return !violated.Load()
	}
	r.clients.start(ctx, r.nodes)
	if r.baseline(); violated.Load() {
		return false
	}
	for _, stage := range s.stages {
		r.runStage(stage)
	}
	if s.suffers && !r.suffered || s.reaches != nil && !slices.Contains(r.reached, s.reaches) {
		violate(coverage, "the schedule did not reach its fault")
	}
	if r.restore() {
		r.checkRecords()
		r.checkSettings()
		stopClients()
		r.checkAccounting()
	}
	r.checkOutput()
	return !violated.Load()
}

func (r *round) form() bool {
	for i := range r.size {
		r.nodes = append(r.nodes, newNode(r.site, i, 901+i%r.regions, cmp.Or(r.diskSize, defaultDiskSize)))
	}
	first := r.nodes[0]
	must(first.cli("mesh-key new %s", meshKeyFile))
	for _, n := range r.nodes {
		n.configure(r)
		n.start()
	}
	if r.checkProcesses(); r.size > 1 {
		first.operate("--timeout 60s cluster init --expect %d", r.size)
	}
	if violated.Load() || !eventually(recoveryTime, func() bool { return !slices.ContainsFunc(r.poll(), r.complains) }) {
		violate(noFalseAlarm, "the new fleet does not become healthy")
		return false
	}
	s := first.status()
	roles := append([]string{s.Leader}, s.Voters...)
	// The index of a learner is -1, which sorts last.
	rank := func(n *node) int { return int(uint8(slices.Index(roles, n.name))) }
	slices.SortStableFunc(r.nodes, func(a, b *node) int { return rank(a) - rank(b) })
	note("targets %v, voters %v", r.nodes, s.Voters)
	return true
}

// baseline judges the fleet before any fault, and takes the disk snapshots.
func (r *round) baseline() {
	began := time.Now()
	r.noteRecords(r.checkLossless())
	if !eventually(recoveryTime, r.writeSetting) {
		violate(survival, "the new fleet accepts no change")
	}
	r.watch(began.Add(reactionTime), r.checkQuiet)
	r.checkSurvival(began)
	for _, n := range r.observers() {
		n.pause(true)
		run("cp -a %s %s", n.dataDir(), n.path("snapshot"))
		n.pause(false)
	}
}

func (r *round) runStage(steps stage) {
	note("stage %v", steps)
	faultsBefore, clocksAgreed := len(r.reached), r.clocksAgree()
	for _, step := range steps {
		r.apply(step)
	}
	began, hold := time.Now(), holdTime
	if len(steps) > 0 && len(r.reached) == faultsBefore {
		hold = reactionTime + pollInterval
	}
	onlyAddsFaults := !slices.ContainsFunc(steps, func(s step) bool { return s.fault == nil || s.fault.restarts })
	// Nodes can only compare their clocks with each other, so to them this is a repair.
	alignsClocks := !clocksAgreed && r.clocksAgree()
	earlier := r.verdicts
	judge := func(s status) {
		if len(r.reached) == 0 && onlyAddsFaults {
			r.checkQuiet(s)
		} else if onlyAddsFaults && !alignsClocks {
			checkMonotonic(earlier, s)
		}
	}
	// A node notices a faulty disk when it writes.
	r.writeSetting()
	r.watch(began.Add(reactionTime), judge)
	if onlyAddsFaults && hold == holdTime {
		r.checkDeadlines(time.Now(), r.poll())
		if !slices.ContainsFunc(steps, func(s step) bool { return s.fault.reportedWithin != reactionTime }) {
			r.checkLossless()
		}
	}
	r.watch(began.Add(hold-attemptWindow), judge)

	members, closing := r.members(), time.Now()
	scrapes := inParallel(members, (*node).scrape)
	r.checkLossless()
	r.verdicts = map[*node]status{}
	r.watch(began.Add(hold), func(s status) {
		judge(s)
		if best, ok := r.verdicts[s.observer]; !ok || s.badness() < best.badness() {
			r.verdicts[s.observer] = s
		}
	})
	r.checkSurvival(closing)
	r.checkReports(firingAlerts(scrapes, inParallel(members, (*node).scrape)))
	r.checkRevocations()
}

func (r *round) apply(s step) {
	targets, peer := s.targets, (*node)(nil)
	if s.fault != nil && s.fault.hasPeer {
		targets, peer = targets[:1], r.nodes[targets[1]]
	}
	for _, target := range targets {
		switch n := r.nodes[target]; {
		case s.command != nil && !n.removed:
			r.runCommand(s.command, n)
		case s.fault != nil && r.canInject(s.fault, n, peer):
			r.inject(s.fault, n, peer)
		case r.random:
			note("%v does not apply to %v", s, n)
		default:
			violate(coverage, "%v does not apply to %v", s, n)
		}
	}
}

func (r *round) canInject(f *fault, n, peer *node) bool {
	current := r.layout
	current.size = len(r.members())
	return f.fits(current) && n.responsive() && (peer == nil || !peer.removed) &&
		!r.hasFault(n, f.part) && !(f.part == storedState && r.hasFault(n, disk))
}

func (r *round) inject(f *fault, n, peer *node) {
	active := &injected{fault: f, node: n, peer: peer, repair: f.inject(r, n, peer), since: time.Now()}
	r.active, r.reached = append(r.active, active), append(r.reached, f)
	note("fault %v", active)
	if f.part == storedState {
		delete(r.revoked, n)
	}
}

// lift repairs the selected faults.
func (r *round) lift(selected func(*injected) bool) {
	lifted := filter(r.active, selected)
	r.active = slices.DeleteFunc(r.active, selected)
	slices.SortStableFunc(lifted, func(a, b *injected) int { return int(a.part - b.part) })
	for _, f := range lifted {
		if f.repair != nil {
			note("repair %v", f)
			f.repair()
		}
	}
}

func (r *round) hasFault(n *node, p part) bool {
	return slices.ContainsFunc(r.active, func(f *injected) bool { return f.node == n && f.part == p })
}

func (r *round) members() []*node   { return filter(r.nodes, func(n *node) bool { return !n.removed }) }
func (r *round) observers() []*node { return filter(r.nodes, (*node).responsive) }

func (r *round) named(name string) *node {
	return r.nodes[slices.IndexFunc(r.nodes, func(n *node) bool { return n.name == name })]
}

// watch passes every status to judge until the given time.
func (r *round) watch(until time.Time, judge func(status)) {
	for time.Now().Before(until) {
		for _, s := range r.poll() {
			if s.err == nil {
				judge(s)
			}
		}
		if len(r.reached) > 0 {
			noteChange("down for clients", r.downSince(time.Now().Add(-attemptWindow)))
		}
		time.Sleep(min(pollInterval, time.Until(until)))
	}
}

// poll returns every observer's status. Like `derpmap sync`, it publishes the map of a node that has a quorum.
func (r *round) poll() []status {
	r.checkProcesses()
	statuses := inParallel(r.observers(), (*node).status)
	for _, s := range statuses {
		noteChange("status at "+s.observer.name, s)
	}
	for _, s := range filter(statuses, func(s status) bool { return s.Quorum }) {
		if output, err := s.observer.cli("-o json derpmap"); err == nil {
			var published tailcfg.DERPMap
			check(json.Unmarshal(output, &published))
			listed := r.clients.publish(published)
			if noteChange("map", listed); len(listed) == 0 {
				violate(survival, "%v publishes an empty map", s.observer)
			}
			break
		}
	}
	return statuses
}
