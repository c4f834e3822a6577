package main

import (
	"fmt"
	"slices"
)

// The bounds of "Growth over time" in docs/scale.md.
const (
	raftTailMax         = 30_000
	raftDiskMax         = 24 << 20
	memoryPerRaftByte   = 2
	usageCacheMax       = 4 << 20
	memoryPerKey        = 1200
	usageDiskPerKey     = 600
	approvalsDiskPerKey = 80
)

// A period is a subject's samples up to some time. Its level is that of the last ones.
type period struct{ all, last []sample }

// untilSixth returns the period that ends with the nth sixth of the run.
func (p *subject) untilSixth(n int) period {
	from, to := len(p.samples)*(n-1)/6, len(p.samples)*n/6
	return period{p.samples[:to], p.samples[from:to]}
}

func sorted(samples []sample, c column) (values []int64) {
	for _, s := range samples {
		values = append(values, s[c])
	}
	slices.Sort(values)
	return values
}

// level is a median, which ignores the bursts of a busy machine.
func (p period) level(c column) int64 { return sorted(p.last, c)[len(p.last)/2] }

// peak is the highest value until the time for which level stands.
func (p period) peak(c column) int64 {
	return slices.Max(sorted(p.all[:len(p.all)-(len(p.last)-1)/2], c))
}

// allowances returns how much each measurement may grow from one period to the other. The constant terms are for noise.
func (p *subject) allowances(from, to period) sample {
	if p.node == nil {
		return sample{memory: 512 << 10, descriptors: 8, threads: 8}
	}
	keys := to.level(fleetKeys) - from.level(fleetKeys)
	// The allocator need not return what a compaction frees.
	raft := to.peak(raftDisk) - from.peak(raftDisk)
	usageCache := min(to.level(usageDisk), usageCacheMax) - min(from.level(usageDisk), usageCacheMax)
	return sample{
		memory:        2<<20 + memoryPerKey*keys + memoryPerRaftByte*raft + usageCache,
		descriptors:   16,
		threads:       8,
		usageDisk:     1<<20 + usageDiskPerKey*keys,
		approvalsDisk: 64<<10 + approvalsDiskPerKey*keys,
		otherDisk:     256 << 10,
	}
}

// checkGrowth compares the third sixth of the run, after the warm-up, with the last. It returns a summary.
func checkGrowth(subjects []*subject) string {
	var exceeded []string
	var margins []int64
	for _, p := range subjects {
		if len(p.samples) < 6 {
			violate(coverage, "%s has only %d samples", p.name, len(p.samples))
			return "too few samples"
		}
		judge := func(c column, value, bound int64, what string) {
			text := fmt.Sprintf("%s %s: %s %d, of at most %d", p.name, c, what, value, bound)
			if value <= bound {
				note("%s", text)
				return
			}
			violate(growth, "%s", text)
			exceeded = append(exceeded, fmt.Sprint(p.name, ":", c))
		}
		from, to := p.untilSixth(3), p.untilSixth(6)
		grown := func(c column) int64 { return to.level(c) - from.level(c) }
		allowed := p.allowances(from, to)
		for _, c := range columns {
			if bound, ok := allowed[c]; ok {
				judge(c, grown(c), bound, fmt.Sprint("grew from ", from.level(c), " by"))
			}
		}
		if p.node == nil {
			continue
		}
		judge(raftTail, slices.Max(sorted(p.samples, raftTail)), raftTailMax, "reached")
		judge(raftDisk, slices.Max(sorted(p.samples, raftDisk)), raftDiskMax, "reached")
		if grown(logins) <= 0 || grown(raftIndex) <= 0 {
			violate(coverage, "the metrics of %s show no new logins or log entries", p.name)
		}
		margins = append(margins, (allowed[memory]-grown(memory))/max(grown(logins), 1))
	}
	if len(exceeded) > 0 {
		return fmt.Sprintf("%s; out of bounds: %v", join(subjects), exceeded)
	}
	return fmt.Sprintf("%s; within bounds, which %d more bytes per login would exceed", join(subjects), slices.Min(margins)+1)
}
