// Command chaos is the black-box test of a Causeway fleet. See docs/testing.md.
//
// It uses only what users have: the two programs, the DERP map, the metrics and the alert rules.
package main

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"iter"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"
)

const (
	roundTimeout = 15 * time.Minute
	// Forming a fleet takes the most CPU, so rounds do not start together.
	startInterval = 2 * time.Second
)

var (
	binDir    = flag.String("bin", "target/debug", "directory of causeway and causewayd")
	dynamic   = flag.String("dynamic", "", "replaces -bin in rounds with clock faults, which need a dynamically linked causewayd")
	rulesFile = flag.String("alerts", "ops/prometheus/alerts.yml", "Prometheus alert rules")
	outDir    = flag.String("out", "target/chaos", "directory for each round's timeline and logs")
	firstSeed = flag.Uint64("seed", 1, "seed of the first round")
	rounds    = flag.Uint64("rounds", 30, "number of seeded rounds")
	minutes   = flag.Uint("minutes", 0, "start seeded rounds for this long, instead of -rounds; or the length of the soak (default 60)")
	keyCount  = flag.Uint("keys", 500_000, "distinct client keys of the plateau case")
	jobs      = flag.Uint("jobs", 10, "rounds that run at once")
	list      = flag.Bool("list", false, "print the schedules without running them")
	inside    = flag.Bool("inside", false, "internal: run one round in the new namespaces")
)

func main() {
	flag.Usage = func() {
		fmt.Fprintln(os.Stderr, "usage: chaos [FLAGS] [SEED | CASE | sample | known]...\n       chaos [FLAGS] soak | plateau")
		flag.PrintDefaults()
	}
	flag.Parse()
	soakCases := map[string]func() bool{soakSchedule.name: runSoak, plateauSchedule.name: runPlateau}
	if runCase, ok := soakCases[flag.Arg(0)]; ok && flag.NArg() == 1 && !*list {
		if !runCase() {
			os.Exit(1)
		}
		return
	}
	schedules, err := selected(flag.Args())
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(2)
	}
	passed := true
	if *list {
		for s := range schedules {
			fmt.Println(s)
		}
	} else if *inside {
		passed = runRound(slices.Collect(schedules)[0])
	} else if err := checkPrerequisites(); err != nil {
		fmt.Println("skipped:", err)
	} else {
		passed = runAll(schedules)
	}
	if !passed {
		os.Exit(1)
	}
}

func selected(names []string) (iter.Seq[schedule], error) {
	if *jobs == 0 {
		return nil, errors.New("invalid -jobs: expected at least 1")
	}
	if len(names) == 0 {
		return seededSchedules, nil
	}
	var schedules []schedule
	for _, name := range names {
		before := len(schedules)
		if seed, err := strconv.ParseUint(name, 10, 64); err == nil {
			schedules = append(schedules, randomSchedule(seed))
		}
		schedules = append(schedules, filter(knownCases, func(s schedule) bool {
			return name == s.name || name == "known" || name == "sample" && s.inSample
		})...)
		if len(schedules) == before {
			return nil, fmt.Errorf("unknown case %q: see `chaos -list known`", name)
		}
	}
	return slices.Values(schedules), nil
}

func seededSchedules(yield func(schedule) bool) {
	end := time.Now().Add(time.Duration(*minutes) * time.Minute)
	for i := uint64(0); *minutes == 0 && i < *rounds || time.Now().Before(end); i++ {
		if !yield(randomSchedule(*firstSeed + i)) {
			return
		}
	}
}

// checkFleetPrerequisites looks for what every fleet needs, and for further tools.
func checkFleetPrerequisites(tools ...string) error {
	if err := isolated(context.Background(), "true").Run(); err != nil {
		return fmt.Errorf("no namespaces (they need root): %w", err)
	}
	for _, tool := range append(tools, "ip", "nsenter", "prlimit") {
		if _, err := exec.LookPath(tool); err != nil {
			return fmt.Errorf("%s is not installed", tool)
		}
	}
	return nil
}

func checkPrerequisites() error {
	if faketimeLibrary() == "" {
		return errors.New("libfaketime is not installed")
	}
	return checkFleetPrerequisites("nft", "strace", "curl", "promtool")
}

// isolated runs a program with no route out. When it exits, the kernel removes its processes, mounts and links.
func isolated(ctx context.Context, program string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET | syscall.CLONE_NEWPID, Unshareflags: syscall.CLONE_NEWNS}
	// Neither a proxy nor a CAUSEWAYD_ variable is inherited.
	cmd.Env = []string{"PATH=" + os.Getenv("PATH")}
	return cmd
}

func runAll(schedules iter.Seq[schedule]) bool {
	var (
		running        sync.WaitGroup
		mu             sync.Mutex
		passed, failed int
	)
	slots := make(chan struct{}, *jobs)
	for s := range schedules {
		slots <- struct{}{}
		running.Go(func() {
			defer func() { <-slots }()
			began := time.Now()
			var timeline bytes.Buffer
			err := spawnRound(s, roundTimeout, &timeline)
			mu.Lock()
			defer mu.Unlock()
			if took := time.Since(began).Seconds(); err == nil {
				passed++
				fmt.Printf("ok   %v (%.0f s)\n", s, took)
			} else {
				failed++
				fmt.Printf("FAIL %v (%.0f s, %v)\n%s", s, took, err, &timeline)
				fmt.Printf("logs: %s; replay: make chaos CASES=%s\n\n", filepath.Join(*outDir, s.name), s.name)
			}
		})
		time.Sleep(startInterval)
	}
	running.Wait()
	fmt.Printf("%d passed, %d failed\n", passed, failed)
	return failed == 0
}

// spawnRound runs a round in new namespaces, and copies its timeline to output.
func spawnRound(s schedule, timeout time.Duration, output io.Writer) error {
	dir := filepath.Join(*outDir, s.name)
	check(os.RemoveAll(dir))
	check(os.MkdirAll(dir, 0o755))
	timeline := must(os.Create(filepath.Join(dir, "timeline")))
	defer timeline.Close()
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	programs := *binDir
	if *dynamic != "" && s.setsClocks() {
		programs = *dynamic
	}
	cmd := isolated(ctx, "/proc/self/exe", "-inside", "-bin", programs, "-alerts", *rulesFile, "-out", dir, "-minutes", fmt.Sprint(*minutes), "-keys", fmt.Sprint(*keyCount), s.name)
	cmd.Stdout = io.MultiWriter(timeline, output)
	cmd.Stderr = cmd.Stdout
	// The round exits when this pipe closes, so it cannot outlive this process.
	must(cmd.StdinPipe())
	return cmd.Run()
}

// check aborts on an error of the test itself, which fails the round.
func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

// run executes a tool that must succeed. The command line is split at spaces.
func run(format string, args ...any) {
	words := strings.Fields(fmt.Sprintf(format, args...))
	if output, err := exec.Command(words[0], words[1:]...).CombinedOutput(); err != nil {
		panic(fmt.Sprintf("%v: %v: %s", words, err, bytes.TrimSpace(output)))
	}
}

func writeFile(path, content string) {
	check(os.WriteFile(path+".new", []byte(content), 0o600))
	check(os.Rename(path+".new", path))
}

func filter[T any](values []T, keep func(T) bool) []T {
	return slices.DeleteFunc(slices.Clone(values), func(value T) bool { return !keep(value) })
}

func without[T comparable](values []T, excluded ...T) []T {
	return filter(values, func(value T) bool { return !slices.Contains(excluded, value) })
}

// inParallel maps values through f, all at once.
func inParallel[T, R any](values []T, f func(T) R) []R {
	var running sync.WaitGroup
	results := make([]R, len(values))
	for i, value := range values {
		running.Go(func() { results[i] = f(value) })
	}
	running.Wait()
	return results
}

// eventually polls with a growing interval, and reports whether the condition held in time.
func eventually(limit time.Duration, condition func() bool) bool {
	end := time.Now().Add(limit)
	for pause := 100 * time.Millisecond; !condition(); pause = min(2*pause, 2*time.Second) {
		if time.Now().After(end) {
			return false
		}
		time.Sleep(pause)
	}
	return true
}
