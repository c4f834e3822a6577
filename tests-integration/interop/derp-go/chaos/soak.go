package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"sync"
	"time"
)

const sampleInterval = 10 * time.Second

var soakSchedule = schedule{name: "soak", layout: trio}

// A soak keeps a fleet without faults under a steady workload, and judges what its processes accumulate.
type soak struct {
	*round
	activities []*activity
	subjects   []*subject
}

// runSoak reports whether the soak passed.
func runSoak() bool {
	length := time.Duration(cmp.Or(*minutes, 60)) * time.Minute
	return runSoakCase(soakSchedule, length, func(s *soak) string { return s.run(length) })
}

// runSoakCase runs a workload, which returns a summary, on a new fleet. It reports whether that passed.
func runSoakCase(c schedule, length time.Duration, workload func(*soak) string) bool {
	if *inside {
		s, summary := &soak{round: newRound(c)}, "no fleet"
		if s.form() {
			for _, n := range s.nodes {
				s.subjects = append(s.subjects, &subject{name: n.name, pid: n.process.Pid, node: n})
			}
			summary = workload(s)
		}
		fmt.Printf("%s %s: %s\n", c.name, map[bool]string{false: "passed", true: "FAILED"}[violated.Load()], summary)
		return !violated.Load()
	}
	if err := checkFleetPrerequisites(); err != nil {
		fmt.Println("skipped:", err)
		return true
	}
	var timeline strings.Builder
	err := spawnRound(c, length+roundTimeout, io.MultiWriter(os.Stdout, &timeline))
	if err != nil && !strings.HasPrefix(lastLine(timeline.String()), c.name+" ") {
		fmt.Println(c.name, "FAILED: aborted with", err)
	}
	return err == nil
}

// run returns a summary.
func (s *soak) run(length time.Duration) string {
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	s.clients.start(ctx, s.nodes)
	s.activities = slices.Concat(s.visits(ctx), s.tunnels(), s.operations())
	var running sync.WaitGroup
	for _, a := range s.activities {
		a.start(ctx, &running)
	}

	samples := newSampleFile()
	defer samples.Close()
	for end, ticks, i := time.Now().Add(length), time.Tick(sampleInterval), 1; time.Now().Before(end); i++ {
		<-ticks
		if err := s.sampleAll(samples); err != nil {
			violate(survival, "%v", err)
			return err.Error()
		}
		if i%int(time.Minute/sampleInterval) == 0 {
			note("%s; %s", join(s.activities), join(s.subjects))
		}
	}

	s.checkWorkload(length)
	stop()
	running.Wait()
	s.checkIdle()
	s.checkAccounting()
	s.checkOutput()
	return fmt.Sprintf("%.0f min, %s; %s", length.Minutes(), join(s.activities), checkGrowth(s.subjects))
}

func (s *soak) sampleAll(file io.Writer) error {
	for _, p := range s.subjects {
		if err := p.sample(s.site, file); err != nil {
			return fmt.Errorf("%w: see %s/%s.log", err, *outDir, p.name)
		}
	}
	return nil
}

// checkWorkload requires that the workload has worked and still does, with room for a busy machine.
func (s *soak) checkWorkload(length time.Duration) {
	since := time.Now()
	for _, a := range s.activities {
		planned, succeeded, failed := int64(a.workers)*int64(length/a.interval), a.succeeded.Load(), a.failed.Load()
		if succeeded < planned/2 || failed > 1+succeeded/20 {
			violate(survival, "of %d %s, %d succeeded and %d failed", planned, a.name, succeeded, failed)
		}
		if !eventually(recoveryTime, func() bool { return a.succeeded.Load() > succeeded }) {
			violate(survival, "%s no longer succeed", a.name)
		}
	}
	if !eventually(recoveryTime, func() bool { return len(s.downSince(since)) == 0 }) {
		violate(survival, "%v are down", s.downSince(since))
	}
}

// checkIdle requires a healthy fleet that has forgotten the connections of the clients that have left.
func (s *soak) checkIdle() {
	if !eventually(recoveryTime, func() bool { return !slices.ContainsFunc(s.poll(), s.complains) }) {
		violate(noFalseAlarm, "the fleet is not healthy at the end")
	}
	for _, n := range s.nodes {
		if !eventually(time.Minute, func() bool {
			claims, err := n.cli("-o jsonl presence ls")
			return err == nil && len(claims) == 0 && n.scrape().sum("causeway_clients_connections") == 0
		}) {
			violate(growth, "%v still has connections or claims after all clients have left", n)
		}
	}
}

func join[T fmt.Stringer](values []T) string {
	var texts []string
	for _, value := range values {
		texts = append(texts, value.String())
	}
	return strings.Join(texts, ", ")
}
