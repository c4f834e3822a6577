package main

import (
	"context"
	"maps"
	"slices"
	"time"
)

// New clients exchange packets for losslessTime, and must lose none.
const losslessTime = 3 * time.Second

// causes returns the active faults that can explain the failure of a service. It never consults the fleet.
func (r *round) causes(s service) []*injected {
	partitioned := s.kind == delivery && !(r.hasRoute(s.node, s.to) && r.hasRoute(s.to, s.node))
	return filter(r.active, func(f *injected) bool {
		switch {
		case partitioned && f.cuts != nil:
			return true
		case s.kind == regionLogin:
			// The map comes from one side of a split, and lacks the other.
			return f.fault == split || f.harms != nil && f.node.region == s.node.region && f.harms(f, newLogin)
		default:
			return f.harms != nil && (f.node == s.node || f.node == s.to) && f.harms(f, s.kind)
		}
	})
}

func (r *round) hasRoute(from, to *node) bool {
	reached := []*node{from}
	for i := 0; i < len(reached); i++ {
		for _, next := range without(r.members(), reached...) {
			if !slices.ContainsFunc(r.active, func(f *injected) bool { return f.cuts != nil && f.cuts(f, reached[i], next) }) {
				reached = append(reached, next)
			}
		}
	}
	return slices.Contains(reached, to)
}

func (r *round) mustWork(s service) bool { return len(r.causes(s)) == 0 }

func (r *round) downSince(since time.Time) []service {
	return filter(servicesOf(r.members()), func(s service) bool { return !r.clients.workedSince(s, since) })
}

// checkReports compares the statuses and alerts with what clients saw.
func (r *round) checkReports(alerts []string) {
	note("alerts: %v", alerts)
	now := time.Now()
	statuses := r.poll()
	if r.isSplitHidden() {
		return
	}
	r.checkDeadlines(now, statuses)
	if len(r.active) == 0 {
		for _, s := range statuses {
			r.checkQuiet(s)
		}
		if len(alerts) > 0 {
			violate(noFalseAlarm, "%v fire without a fault", alerts)
		}
	}
	// An outage needs no second report if fewer of its causes already explain another.
	var judged [][]*injected
	outages := r.downSince(now.Add(-sufferingTime))
	slices.SortStableFunc(outages, func(a, b service) int { return len(r.causes(a)) - len(r.causes(b)) })
	for _, down := range outages {
		causes := r.causes(down)
		isSubset := func(other []*injected) bool { return len(without(other, causes...)) == 0 }
		// checkSurvival reports an outage that has no cause.
		if len(causes) == 0 || slices.ContainsFunc(judged, isSubset) {
			continue
		}
		r.suffered, judged = true, append(judged, causes)
		note("%v has been down for %v: %v", down, sufferingTime, r.clients.lastError(down))
		r.checkNamed(causes, statuses)
		if !slices.ContainsFunc(causes, func(f *injected) bool { return !f.minor }) {
			continue
		}
		checkUnhealthy(causes, statuses)
		if len(alerts) == 0 && !slices.ContainsFunc(causes, func(f *injected) bool { return f.planned }) {
			violate(detection, "no alert fires for %v", causes)
		}
	}
}

// isSplitHidden reports whether the sides of a split may be unable to meet. Each then knows nothing of the other's faults.
func (r *round) isSplitHidden() bool {
	return slices.Contains(r.reached, split) && slices.ContainsFunc(r.active, func(f *injected) bool { return f.fault != split && f.cuts != nil })
}

// checkDeadlines covers the faults that must be reported even if no client suffers.
func (r *round) checkDeadlines(asked time.Time, statuses []status) {
	for _, f := range r.active {
		if age := asked.Sub(f.since); f.reportedWithin > 0 && age >= f.reportedWithin && (f.cuts == nil || len(r.members()) > 1) {
			checkUnhealthy([]*injected{f}, statuses)
			// Another fault can hide this one: without a leader, for example, nothing is written to a disk.
			if len(r.active) == 1 && age >= sufferingTime {
				r.checkNamed(r.active, statuses)
			}
		}
	}
}

func checkUnhealthy(causes []*injected, statuses []status) {
	if wrong := observersOf(statuses, func(s status) bool { return s.Healthy }); len(wrong) > 0 {
		violate(detection, "%v report a healthy fleet despite %v", wrong, causes)
	}
}

// checkNamed requires one of the causes in every status, or in any status while the mesh is impaired.
func (r *round) checkNamed(causes []*injected, statuses []status) {
	silent := observersOf(statuses, func(s status) bool { return !slices.ContainsFunc(causes, s.names) })
	isImpaired := slices.ContainsFunc(r.active, func(f *injected) bool {
		return (f.part == meshLinks || f.fault == split) && !slices.Contains(causes, f)
	})
	if len(silent) > 0 && (!isImpaired || len(silent) == len(statuses)) {
		violate(detection, "%v do not name the node and cause of %v", silent, causes)
	}
}

func observersOf(statuses []status, selected func(status) bool) (nodes []*node) {
	for _, s := range filter(statuses, selected) {
		nodes = append(nodes, s.observer)
	}
	return nodes
}

// complains reports whether a status has anything but true warnings about the layout.
func (r *round) complains(s status) bool {
	return !s.Healthy || slices.ContainsFunc(s.Findings, func(f finding) bool {
		switch f.Code {
		case "voters_fragile":
			return r.size != 2 && len(r.members()) == r.size
		case "certificate_untrusted":
			return r.tls != privateCA
		}
		return true
	})
}

func (r *round) checkQuiet(s status) {
	if r.complains(s) {
		violate(noFalseAlarm, "without a fault, %v reports %v: %v", s.observer, s, s.Findings)
	}
}

// clocksAgree reports whether no member has a clock fault, or all have the same.
func (r *round) clocksAgree() bool {
	wrong := filter(r.active, func(f *injected) bool { return f.part == clock && !f.node.removed })
	return len(wrong) == 0 || len(wrong) == len(r.members()) && !slices.ContainsFunc(wrong, func(f *injected) bool { return f.fault != wrong[0].fault })
}

func checkMonotonic(earlier map[*node]status, s status) {
	if before, ok := earlier[s.observer]; ok && s.badness() < before.badness() {
		violate(monotonicity, "a further fault changed the verdict of %v from %s to %s", s.observer, before.State, s.State)
		delete(earlier, s.observer)
	}
}

func (r *round) checkProcesses() {
	for _, n := range filter(r.nodes, func(n *node) bool { return n.process != nil && !n.running() }) {
		if r.namedForEviction[n] {
			note("%v exited after an attempt to evict it: %s", n, lastLine(n.logText()))
			r.decommission(n)
		} else {
			violate(survival, "%v exited: %s", n, lastLine(n.logText()))
			r.inject(stopped, n, nil)
		}
	}
}

// checkSurvival requires every service that no fault touches to have worked since the given time.
func (r *round) checkSurvival(since time.Time) {
	var down []service
	if !eventually(time.Until(since.Add(attemptWindow)), func() bool {
		down = filter(r.downSince(since), r.mustWork)
		return len(down) == 0
	}) {
		violate(survival, "%v do not explain that %v are down: %v", r.active, down, r.clients.lastError(down[0]))
	}
}

// checkLossless connects new clients, which must lose no packet wherever a route exists.
func (r *round) checkLossless() *traffic {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	nodes := filter(r.members(), func(n *node) bool { return r.mustWork(service{kind: newLogin, node: n}) })
	t := r.clients.startTraffic(ctx, nodes, 200*time.Millisecond)
	// Other nodes learn of a login asynchronously, so counting starts once each path has delivered a packet, or should have.
	paths := filter(servicesOf(nodes), func(s service) bool { return s.kind == delivery && r.mustWork(s) })
	eventually(silenceTimeout, func() bool { return len(filter(paths, t.hasDelivered)) == len(paths) })
	began := time.Now()
	time.Sleep(losslessTime)
	var lost map[service]int
	if !eventually(silenceTimeout, func() bool {
		lost = t.missing(began, began.Add(losslessTime))
		maps.DeleteFunc(lost, func(path service, _ int) bool { return !r.mustWork(path) })
		return len(lost) == 0
	}) {
		violate(survival, "%v do not explain that new clients lose packets: %v", r.active, lost)
	}
	return t
}
