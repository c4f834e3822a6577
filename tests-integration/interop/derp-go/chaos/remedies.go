package main

import (
	"cmp"
	"regexp"
	"slices"
	"strings"
	"time"
)

// printedCommand matches the commands that the operator copies from a finding.
var printedCommand = regexp.MustCompile("`causeway (node (?:rejoin|undrain|evict)[^`]*|policy adopt|raft recover --accept-loss)`(?: on node `([^`]+)`)?")

// restore repairs what the faults broke, as the remedies for their codes say, and then runs the commands that the status prints.
// It reports whether the fleet recovered.
func (r *round) restore() bool {
	r.lift(func(*injected) bool { return true })
	changed := time.Now()
	var complaints []status
	var down []service
	// Each node may need one command.
	for range len(r.nodes) + 1 {
		recovered := false
		if !eventually(recoveryTime, func() bool {
			complaints, down = filter(r.poll(), r.complains), r.downSince(changed)
			recovered = len(complaints) == 0 && len(down) == 0
			return recovered || time.Since(changed) > reactionTime && slices.ContainsFunc(complaints, r.followRemedy)
		}) {
			break
		}
		if recovered {
			note("recovered")
			r.checkLossless()
			return true
		}
		changed = time.Now()
	}
	violate(remedies, "the fleet does not recover; down for clients: %v", down)
	for _, s := range complaints {
		for _, f := range s.Findings {
			note("%v prints %s: %s (remedy: %s)", s.observer, f.Code, f.Message, f.Remedy)
		}
	}
	return false
}

// followRemedy runs the first printed command that applies, and reports whether one succeeded.
func (r *round) followRemedy(s status) bool {
	for _, f := range s.Findings {
		// The advice to evict a node is for a machine that is gone permanently. Only a rebuilt one has lost its record.
		if slices.Contains(linkCodes, f.Code) && r.records[r.named(f.Node)] != (record{}) {
			continue
		}
		if f.Code == "node_clock_wrong" && strings.Contains(f.Message, "restart it") {
			note("restart %s, as %v advises", f.Node, s.observer)
			r.restart(r.named(f.Node), func() {})
			return true
		}
		if match := printedCommand.FindStringSubmatch(f.Message); match != nil {
			if r.named(cmp.Or(match[2], f.Node, s.observer.name)).operate("%s", match[1]) {
				return true
			}
		}
	}
	return false
}
