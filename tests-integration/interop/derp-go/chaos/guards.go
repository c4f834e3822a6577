package main

import (
	"slices"
	"time"
)

// runCommand runs a command and, if it is guarded, compares what works before and after it.
func (r *round) runCommand(c *command, target *node) {
	if c.guard == unguarded {
		c.run(r, target)
		return
	}
	before := r.serving(time.Now().Add(-attemptWindow))
	neighbours := filter(without(r.members(), target), func(n *node) bool { return n.region == target.region })
	// A fleet of two has one voter, whose maintenance suspends changes by design.
	hadQuorum := len(r.members()) > 2 && r.writeSetting()

	succeeded := c.run(r, target)

	ended := time.Now()
	var after []*node
	isPreserved := func() bool {
		r.poll()
		after = r.serving(ended)
		lost := without(before, after...)
		switch {
		case c.guard == keepsAll && !succeeded:
			return len(lost) <= 1
		case c.guard == keepsAll || len(lost) == 0:
			return len(lost) == 0
		default:
			// The clients of a region's only node move to another region.
			regionServes := len(neighbours) == 0 || len(without(neighbours, after...)) < len(neighbours)
			return slices.Equal(lost, []*node{target}) && len(after) > 0 && regionServes
		}
	}
	if (succeeded || c.guard == keepsAll) && !eventually(attemptWindow, isPreserved) {
		violate(guards, "%v served new clients before %s, and only %v after it (exited with 0: %t)", before, c.name, after, succeeded)
	}
	if succeeded && hadQuorum && !eventually(2*reactionTime, r.writeSetting) {
		violate(guards, "%s exited with 0, and the fleet no longer accepts changes", c.name)
	}
}

// serving returns the members at which a new client has logged in and relayed a packet since the given time.
func (r *round) serving(since time.Time) []*node {
	return filter(r.members(), func(n *node) bool { return r.clients.workedSince(service{kind: newLogin, node: n}, since) })
}
