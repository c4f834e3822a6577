package main

import (
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// A column is a measurement in samples.csv.
type column string

const (
	seconds column = "seconds"
	// Resident or swapped, without the program's file, whose pages come and go with the machine's load.
	memory      column = "memory_bytes"
	descriptors column = "descriptors"
	threads     column = "threads"
	// The most that was ever resident, with the program's file.
	peakMemory column = "peak_memory_bytes"

	// Only nodes have the rest.
	raftDisk      column = "raft_bytes"
	usageDisk     column = "usage_bytes"
	approvalsDisk column = "approvals_bytes"
	otherDisk     column = "other_disk_bytes"
	fleetKeys     column = "fleet_keys"
	logins        column = "logins"
	raftIndex     column = "raft_index"
	raftTail      column = "entries_since_snapshot"
)

var columns = []column{seconds, memory, descriptors, threads, raftDisk, usageDisk, approvalsDisk, otherDisk, fleetKeys, logins, raftIndex, raftTail, peakMemory}

type sample map[column]int64

// A subject is a process that runs throughout a soak.
type subject struct {
	name    string
	pid     int
	node    *node // nil for the CLI
	samples []sample
}

func (p *subject) String() string {
	if len(p.samples) == 0 {
		return p.name
	}
	last := p.samples[len(p.samples)-1]
	return fmt.Sprintf("%s %.1f MB %d fds", p.name, float64(last[memory])/1e6, last[descriptors])
}

func newSampleFile() *os.File {
	file, header := must(os.Create(filepath.Join(*outDir, "samples.csv"))), "process"
	for _, c := range columns {
		header += "," + string(c)
	}
	must(fmt.Fprintln(file, header))
	return file
}

var processStatus = regexp.MustCompile(`(?s)VmHWM:\s+(\d+).*RssAnon:\s+(\d+).*VmSwap:\s+(\d+).*Threads:\s+(\d+)`)

// sample fails if the process has exited. It skips a node that is too slow to answer.
func (p *subject) sample(site *site, file io.Writer) error {
	status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", p.pid))
	open, err := os.ReadDir(fmt.Sprintf("/proc/%d/fd", p.pid))
	match := processStatus.FindStringSubmatch(string(status))
	if err != nil || match == nil {
		return fmt.Errorf("%s has exited", p.name)
	}
	field := func(i int) int64 { return must(strconv.ParseInt(match[i], 10, 64)) }
	s := sample{seconds: int64(time.Since(roundStart).Seconds()), peakMemory: field(1) << 10, memory: (field(2) + field(3)) << 10, threads: field(4), descriptors: int64(len(open))}
	if p.node != nil {
		metrics := p.node.scrape()
		if metrics.sum("up") == 0 {
			return nil
		}
		s[logins] = int64(metrics.sum("causeway_derp_logins_total"))
		s[raftIndex] = int64(metrics.sum("causeway_raft_last_log_index_number"))
		s[raftTail] = s[raftIndex] - int64(metrics.sum("causeway_raft_snapshot_index_number"))
		for range site.admitted.Range {
			s[fleetKeys]++
		}
		s.measureDisk(p.node.dataDir())
	}
	p.samples = append(p.samples, s)
	row := p.name
	for _, c := range columns {
		row += fmt.Sprint(",", s[c])
	}
	must(fmt.Fprintln(file, row))
	return nil
}

// measureDisk counts allocated blocks, because the usage database is sparse.
func (s sample) measureDisk(dir string) {
	check(filepath.Walk(dir, func(path string, info fs.FileInfo, err error) error {
		// A running node replaces files, so errors are ignored.
		if err != nil {
			return nil
		}
		part := otherDisk
		for prefix, c := range map[string]column{"raft": raftDisk, "usage": usageDisk, "approvals": approvalsDisk} {
			if strings.HasPrefix(path, filepath.Join(dir, prefix)) {
				part = c
			}
		}
		s[part] += info.Sys().(*syscall.Stat_t).Blocks * 512
		return nil
	}))
}
