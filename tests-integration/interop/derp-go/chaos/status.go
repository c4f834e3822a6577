package main

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
)

// A status is one node's answer to `causeway cluster status`.
type status struct {
	observer *node
	err      error

	Healthy  bool
	State    string
	Findings []finding
	Quorum   bool
	Leader   string
	Voters   []string
}

type finding struct{ Code, Severity, Node, Message, Remedy string }

func (n *node) status() status {
	s := status{observer: n}
	output, err := n.cli("-o json --timeout 10s cluster status")
	if invalid := json.Unmarshal(output, &s); invalid != nil || s.State == "" {
		s.err = fmt.Errorf("no status: %v", cmp.Or(err, invalid))
	}
	return s
}

// badness orders the verdicts.
func (s status) badness() int {
	return slices.Index([]string{"healthy", "maintenance", "failing"}, s.State)
}

func (s status) String() string {
	if s.err != nil {
		return s.err.Error()
	}
	var findings []string
	for _, f := range s.Findings {
		findings = append(findings, fmt.Sprintf("%s:%s(%s)", f.Severity, f.Code, f.Node))
	}
	slices.Sort(findings)
	return fmt.Sprint(s.State, " ", slices.Compact(findings))
}

// names reports whether a finding has the fault's cause and node.
func (s status) names(f *injected) bool {
	return slices.ContainsFunc(s.Findings, func(found finding) bool {
		hasNode := f.fleetWide || found.Node == f.node.name || f.peer != nil && found.Node == f.peer.name
		// A node that is cut off cannot tell which end of the link is at fault.
		hasNode = hasNode || f.cuts != nil && s.observer == f.node
		return hasNode && slices.Contains(f.codes, found.Code) && (f.minor || found.Severity != "warning")
	})
}
