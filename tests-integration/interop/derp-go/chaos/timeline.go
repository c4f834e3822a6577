package main

import (
	"fmt"
	"sync"
	"sync/atomic"
	"time"
)

// An assertion is one of those in README.md.
type assertion string

const (
	detection    assertion = "1 (detection)"
	noFalseAlarm assertion = "2 (no false alarm)"
	monotonicity assertion = "2 (monotonicity)"
	guards       assertion = "3 (guards)"
	remedies     assertion = "4 (remedies)"
	survival     assertion = "5 (survival)"
	integrity    assertion = "6 (integrity)"
	stranding    assertion = "7 (old maps)"
	growth       assertion = "of the soak's bounds"
	// The round did not test what its schedule says.
	coverage assertion = "of the schedule"
)

// Each round is a process, whose standard output is its timeline.
var (
	roundStart = time.Now()
	violated   atomic.Bool
	lastNoted  sync.Map
)

func note(format string, args ...any) {
	fmt.Printf("%s %4.0f s  %s\n", time.Now().UTC().Format(time.TimeOnly), time.Since(roundStart).Seconds(), fmt.Sprintf(format, args...))
}

// noteChange records a subject's value unless it is the same as last time.
func noteChange(subject string, value any) {
	text := fmt.Sprint(value)
	if last, _ := lastNoted.Swap(subject, text); last != text {
		note("%s: %s", subject, text)
	}
}

func violate(a assertion, format string, args ...any) {
	violated.Store(true)
	noteChange("VIOLATION "+string(a), fmt.Sprintf(format, args...))
}
