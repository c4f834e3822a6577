package main

import (
	"bytes"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"
)

// A command is something that an operator does, whether or not it is wise.
type command struct {
	name string
	// run reports whether the command exited with 0.
	run   func(r *round, n *node) bool
	guard guard
	// Random schedules omit a command that only makes sense after particular steps.
	scriptedOnly bool
}

// A guard is what a command promises to preserve.
type guard int

const (
	unguarded guard = iota
	// The command takes its node out of service, but the fleet, a region with other nodes and the quorum keep working.
	keepsOthers
	// Every node keeps working. A failed command costs at most one.
	keepsAll
)

var commands = []*command{
	{name: "drain", guard: keepsOthers, run: drain},
	{name: "drain-and-stop", guard: keepsOthers, run: func(r *round, n *node) bool {
		ok := drain(r, n)
		if ok && n.responsive() {
			r.inject(stopped, n, nil)
		}
		return ok
	}},
	{name: "leave", guard: keepsOthers, run: remove("node leave %v --timeout 40s")},
	{name: "evict", guard: keepsOthers, run: remove("node evict %v")},
	{name: "rollout", guard: keepsAll, run: func(r *round, _ *node) bool { return r.rollout(nextProgram(), nil) }},
	{name: "bad-rollout", guard: keepsAll, run: func(r *round, _ *node) bool { return r.rollout(nextProgram(), badRelease) }},
	{name: "rollback", guard: keepsAll, scriptedOnly: true, run: func(r *round, _ *node) bool { return r.rollout(installedProgram(), nil) }},
	{name: "apply-policy", guard: keepsAll, run: applyPolicy},
	{name: "lockout-policy", guard: keepsAll, run: applyLockout},
	{name: "restart", run: func(r *round, n *node) bool {
		r.restart(n, func() {})
		return true
	}},
	{name: "recover", run: func(r *round, n *node) bool {
		ok := n.operate("raft recover --accept-loss")
		if ok {
			r.inject(split, n, nil)
		}
		return ok
	}},
	// The machine is rebuilt, and its operator forms a fleet although one exists.
	{name: "rebuild-and-init", scriptedOnly: true, run: func(r *round, n *node) bool {
		delete(r.records, n)
		r.restart(n, func() { check(os.RemoveAll(n.dataDir())) })
		ok := n.operate("--timeout 30s cluster init --expect 1")
		if ok {
			r.inject(split, n, nil)
		}
		return ok
	}},
	{name: "reload-map", scriptedOnly: true, run: func(r *round, _ *node) bool {
		r.control.load(r.nodes)
		return true
	}},
	// The node then moves its clients by itself, if it believes that they can go elsewhere.
	{name: "spend-budget", scriptedOnly: true, run: func(r *round, n *node) bool {
		r.restart(n, func() { n.env = append(n.env, "CAUSEWAYD_LIMITS_EGRESS_BYTES_PER_MONTH=1000") })
		return true
	}},
	{name: "kill-link", scriptedOnly: true, run: func(r *round, _ *node) bool {
		check(r.control.link.Kill())
		return true
	}},
	{name: "repair", scriptedOnly: true, run: func(r *round, n *node) bool {
		r.lift(func(f *injected) bool { return f.node == n && f.repair != nil })
		return true
	}},
}

func drain(r *round, n *node) bool {
	ok := r.console(n).operate("node drain %v", n)
	if ok {
		r.inject(drained, n, nil)
	} else {
		r.undrainLeftovers()
	}
	return ok
}

func remove(commandLine string) func(*round, *node) bool {
	return func(r *round, n *node) bool {
		console := r.console(n)
		// A command that timed out may still take effect.
		r.namedForEviction[n] = true
		ok := console.operate(commandLine, n)
		if ok {
			r.decommission(n)
		} else {
			r.undrainLeftovers()
		}
		return ok
	}
}

func (r *round) decommission(n *node) {
	n.removed = true
	n.stop(syscall.SIGTERM)
	r.lift(func(f *injected) bool { return (f.node == n || f.peer == n) && f.repair != nil })
}

// undrainLeftovers does what the manual says after a command has failed halfway.
func (r *round) undrainLeftovers() {
	for _, n := range r.observers() {
		if !r.hasFault(n, lease) {
			_, _ = n.cli("node undrain .")
		}
	}
}

// console returns the node that an operator would connect to: if possible a voter with a quorum, and not the command's target.
func (r *round) console(target *node) *node {
	best, bestScore := r.nodes[0], -1
	for _, s := range inParallel(r.observers(), (*node).status) {
		score := 0
		for _, preferred := range []bool{s.Quorum, slices.Contains(s.Voters, s.observer.name), s.observer != target} {
			if score *= 2; preferred {
				score++
			}
		}
		if score > bestScore {
			best, bestScore = s.observer, score
		}
	}
	return best
}

func (r *round) restart(n *node, whileStopped func()) {
	r.checkProcesses()
	n.stop(syscall.SIGTERM)
	whileStopped()
	r.lift(func(f *injected) bool { return f.node == n && (f.part == process || f.part == lease) })
	n.start()
}

func versionOf(program string) string {
	return strings.Fields(string(must(exec.Command(program, "--version").Output())))[1]
}

// nextProgram returns a copy of causewayd with another version.
var nextProgram = sync.OnceValue(func() string {
	version, program := versionOf(installedProgram()), workDir+"/causewayd"
	patched := bytes.ReplaceAll(must(os.ReadFile(installedProgram())), []byte(version), []byte("9"+version[1:]))
	check(os.WriteFile(program, patched, 0o700))
	return program
})

// rollout installs a program, and with it the defect, if there is one.
func (r *round) rollout(program string, defect *fault) bool {
	mustSucceed := defect == nil && !slices.ContainsFunc(r.active, func(f *injected) bool { return f.fault != badRelease })
	// The round waits for the command meanwhile, so the handler may change it.
	installer := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, request *http.Request) {
		n := r.named(path.Base(request.URL.Path))
		note("install %s on %v", versionOf(program), n)
		r.restart(n, func() {
			n.program = program
			r.lift(func(f *injected) bool { return f.node == n && f.fault == badRelease })
			if defect != nil {
				r.inject(defect, n, nil)
			}
		})
	}))
	ok := r.console(nil).operate("rollout --to %s --wait %ds -- curl -fsS %s/{node}", versionOf(program), sufferingTime/time.Second, installer.URL)
	installer.Close()
	if !ok {
		r.undrainLeftovers()
		if mustSucceed {
			violate(noFalseAlarm, "the rollout of a working release failed, although nothing else is broken")
		}
	}
	return ok
}
