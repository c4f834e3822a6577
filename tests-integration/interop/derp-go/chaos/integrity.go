package main

import (
	"bytes"
	"encoding/base64"
	"encoding/hex"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// A record is what a node must not lose: its certificate's pin, and the usage of a client that connected only before the first fault.
type record struct{ pin, clientKey string }

func (r *round) noteRecords(t *traffic) {
	r.records = map[*node]record{}
	for n, public := range t.public {
		r.records[n] = record{r.clients.entry(n).CertName, public.UntypedHexString()}
	}
	// A report also makes the nodes save their usage.
	r.checkRecords()
}

func (r *round) checkRecords() {
	usage, err := r.console(nil).cli("-o json usage --by machine")
	for n, kept := range r.records {
		if !n.removed && r.clients.entry(n).CertName != kept.pin {
			violate(remedies, "%v has lost its certificate", n)
		}
		if !n.removed && !bytes.Contains(usage, []byte(kept.clientKey)) {
			violate(remedies, "%v has lost a usage record (error: %v)", n, err)
		}
	}
}

// settings tracks a replicated value that each write increases: the map's grace period, from its default upwards.
type settings struct {
	written, acknowledged int
	// A recovery or a restored disk may lose acknowledged writes.
	mayRevert bool
}

const defaultGraceSeconds = 600

var graceSetting = regexp.MustCompile(`(?m)^grace_seconds = (\d+)`)

// writeSetting reports whether the fleet acknowledged a change.
func (r *round) writeSetting() bool {
	r.settings.written++
	writeFile(workDir+"/map.toml", fmt.Sprintln("grace_seconds =", defaultGraceSeconds+r.settings.written))
	_, err := r.console(nil).cli("--timeout 8s derpmap apply %s/map.toml", workDir)
	if noteChange("accepts changes", err == nil); err == nil {
		r.settings.acknowledged = r.settings.written
	}
	return err == nil
}

func (r *round) checkSettings() {
	var writes []int
	if !eventually(reactionTime, func() bool {
		writes = inParallel(r.members(), func(n *node) int {
			output, err := n.cli("derpmap settings")
			if err != nil {
				return -1
			}
			if match := graceSetting.FindSubmatch(output); match != nil {
				return must(strconv.Atoi(string(match[1]))) - defaultGraceSeconds
			}
			return 0
		})
		oldest := slices.Min(writes)
		return oldest == slices.Max(writes) && (oldest >= r.settings.acknowledged || r.settings.mayRevert && oldest >= 0)
	}) {
		violate(integrity, "write %d was acknowledged, but %v have writes %v", r.settings.acknowledged, r.members(), writes)
	}
	if !eventually(reactionTime, r.writeSetting) {
		violate(remedies, "the recovered fleet accepts no change")
	}
}

func (r *round) checkAccounting() {
	for _, n := range r.observers() {
		var accepted, accounted float64
		if !eventually(reactionTime, func() bool {
			s := n.scrape()
			accepted = s.sum("causeway_packets_accepted_total")
			accounted = s.sum("causeway_packets_delivered_total") + s.sum("causeway_packets_dropped_total") + s.sum("causeway_packets_queued")
			return accepted > 0 && accepted == accounted
		}) {
			violate(integrity, "%v accepted %.0f packets, and accounts for %.0f", n, accepted, accounted)
		}
	}
}

var (
	panicReport = regexp.MustCompile(`panicked at.*\n.*`)
	// A key in hex, or the first line of one in PEM.
	textKey = regexp.MustCompile(`\A([0-9a-f]{64})\s*\z|BEGIN[A-Z ]* PRIVATE KEY-----\s+(\S+)`)
)

// checkOutput searches the logs and metrics for panics and secrets.
func (r *round) checkOutput() {
	secrets := fleetSecrets()
	for _, n := range r.nodes {
		output := n.logText() + n.scrape().text
		if report := panicReport.FindString(output); report != "" {
			violate(integrity, "%v %q", n, report)
		}
		if slices.ContainsFunc(secrets, func(secret string) bool { return strings.Contains(output, secret) }) {
			violate(integrity, "the log or the metrics of %v contain a secret", n)
		}
	}
}

// fleetSecrets returns the keys that this round has generated, in the forms in which a program might print them.
func fleetSecrets() (secrets []string) {
	const keySize, largestKeyFile = 32, 8192
	check(filepath.Walk(workDir, func(path string, info fs.FileInfo, err error) error {
		// A running node replaces files, so errors are ignored.
		if err != nil || !info.Mode().IsRegular() || info.Size() > largestKeyFile {
			return nil
		}
		content, _ := os.ReadFile(path)
		if len(content) == keySize && info.Mode().Perm()&0o077 == 0 {
			secrets = append(secrets, hex.EncodeToString(content), base64.StdEncoding.EncodeToString(content))
		}
		for _, match := range textKey.FindAllStringSubmatch(string(content), -1) {
			secrets = append(secrets, match[1]+match[2])
		}
		return nil
	}))
	return secrets
}
