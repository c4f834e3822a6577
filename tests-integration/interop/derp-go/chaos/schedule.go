package main

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
)

type certificateSource string

const (
	selfSigned certificateSource = "self-signed"
	// Clients and nodes trust the CA.
	publicCA certificateSource = "public CA"
	// Only clients trust the CA, so no probe can verify a node.
	privateCA certificateSource = "private CA"
)

type layout struct {
	size, regions int
	tls           certificateSource
}

// A schedule is a fleet and what happens to it. The fleet is judged after each stage, and faults last until the end.
type schedule struct {
	name string
	layout
	stages []stage
	// The round fails unless it reaches this fault, which a command causes.
	reaches *fault
	// The round fails unless some service is down for sufferingTime.
	suffers bool
	// If set, the fleet is linked, and its clients hold this map.
	oldMap *oldMap
	// `make slow-test` runs it.
	inSample bool
	random   bool
	// Further lines for each node.toml.
	extraConfig string
	// Replaces defaultDiskSize.
	diskSize string
}

type stage []step

// A step is a fault or a command. Targets count from the first leader (0), through the other voters, to the learners.
type step struct {
	fault   *fault
	command *command
	targets []int
}

// do looks up a fault or command. It applies to each target, except that a fault between two nodes takes a pair.
func do(name string, targets ...int) step {
	if i := slices.IndexFunc(faults, func(f *fault) bool { return f.name == name }); i >= 0 {
		return step{fault: faults[i], targets: targets}
	}
	if i := slices.IndexFunc(commands, func(c *command) bool { return c.name == name }); i >= 0 {
		return step{command: commands[i], targets: targets}
	}
	panic("unknown fault or command: " + name)
}

func (s step) String() string {
	if s.fault != nil {
		return fmt.Sprint(s.fault.name, s.targets)
	}
	return fmt.Sprint(s.command.name, s.targets)
}

func (s schedule) String() string {
	text := fmt.Sprintf("%s: nodes %d, regions %d, %s", s.name, s.size, s.regions, s.tls)
	if s.oldMap != nil {
		text += fmt.Sprintf(", old map %+v", *s.oldMap)
	}
	for _, stage := range s.stages {
		text += "; " + strings.TrimSuffix(fmt.Sprint(stage)[1:], "]")
	}
	return text
}

func (s schedule) setsClocks() bool {
	return slices.ContainsFunc(slices.Concat(s.stages...), func(s step) bool { return s.fault != nil && s.fault.part == clock })
}

func pick[T any](rng *rand.Rand, values ...T) T { return values[rng.IntN(len(values))] }

func randomSchedule(seed uint64) schedule {
	rng := rand.New(rand.NewPCG(seed, 0))
	for {
		if l, stages := drawStages(rng); isEffective(l, stages) {
			return schedule{name: fmt.Sprint(seed), layout: l, stages: stages, random: true}
		}
	}
}

// isEffective reports whether every fault breaks something new, and every step finds a running node.
func isEffective(l layout, stages []stage) bool {
	broken := map[part][]int{}
	for _, s := range slices.Concat(stages...) {
		if len(broken[process]) == l.size {
			return false
		}
		if f := s.fault; f != nil {
			intact := without(s.targets, slices.Concat(broken[f.part], broken[process])...)
			if len(intact) == 0 || !f.fits(l) {
				return false
			}
			broken[f.part] = append(broken[f.part], intact...)
		}
	}
	return true
}

func drawStages(rng *rand.Rand) (layout, []stage) {
	size := pick(rng, 1, 2, 2, 3, 3, 3, 5)
	// Five nodes in fewer regions have learners.
	l := layout{size, pick(rng, 1, (size+1)/2, size), pick(rng, selfSigned, publicCA)}
	randomFault := func() step {
		f := pick(rng, filter(faults, func(f *fault) bool { return f.fits(l) })...)
		count := pick(rng, 1, 1, 1, min(2, size), size)
		if f.hasPeer {
			count = 2
		} else if f.restarts {
			count = 1
		}
		return step{fault: f, targets: rng.Perm(size)[:count]}
	}
	randomCommand := func() step {
		return step{command: pick(rng, filter(commands, func(c *command) bool { return !c.scriptedOnly })...), targets: []int{rng.IntN(size)}}
	}

	var stages []stage
	switch first, target := randomFault(), rng.IntN(size); rng.IntN(16) {
	case 0, 1, 2:
		stages = []stage{{first}, {randomFault()}}
	case 3:
		// The fault spreads.
		stages = []stage{{first}, {{fault: first.fault, targets: rng.Perm(size)}}}
	case 4:
		stages = []stage{{randomCommand()}, {first}}
	case 5:
		stages = []stage{{first, do("restart", first.targets[0])}, {randomCommand()}}
	case 6:
		stages = []stage{{do(pick(rng, "rollout", "bad-rollout"), 0)}, {do("rollback", 0)}}
	case 7:
		stages = []stage{{do("isolate", target), first}, {do("recover", target), do("repair", target)}}
	case 8:
		stages = []stage{{first, randomFault()}, {randomCommand()}}
	case 9, 10:
		stages = []stage{{first, randomFault()}}
	case 11, 12:
		stages = []stage{{do("apply-policy", 0)}, {first, do("restart", first.targets[0])}}
	default:
		stages = []stage{{first}, {randomCommand()}}
	}
	return l, stages
}
