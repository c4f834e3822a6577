package main

import (
	"bytes"
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"
)

const (
	meshKeyFile     = workDir + "/mesh.key"
	defaultDiskSize = "128m"
	startTimeout    = time.Minute
	// As in the systemd unit.
	stopTimeout    = 30 * time.Second
	commandTimeout = 6 * time.Minute
)

// A node is a machine with a network namespace and a disk of its own, and its causewayd process.
type node struct {
	name    string
	host    byte
	region  int
	program string
	env     []string
	log     *os.File

	process *os.Process // nil while stopped
	exited  chan struct{}
	paused  bool
	// removed is set once an operator has evicted the node by name.
	removed bool

	// Disk faults, which also apply to later processes.
	fileSizeLimit string
	syncDelay     time.Duration
	tracer        *exec.Cmd
}

func (n *node) String() string          { return n.name }
func (n *node) hostName() string        { return n.name + ".relay.test" }
func (n *node) meshName() string        { return n.name + ".mesh.test" }
func (n *node) path(file string) string { return filepath.Join(workDir, n.name, file) }
func (n *node) dataDir() string         { return n.path("disk/data") }

func newNode(s *site, index, region int, diskSize string) *node {
	n := &node{name: fmt.Sprint("n", index+1), host: byte(index + 1), region: region, program: installedProgram(), fileSizeLimit: "unlimited"}
	n.log = must(os.Create(filepath.Join(*outDir, n.name+".log")))
	check(os.MkdirAll(n.path("disk"), 0o700))
	check(syscall.Mount("tmpfs", n.path("disk"), "tmpfs", 0, "mode=700,size="+diskSize))
	run("ip netns add %v", n)
	// Without segmentation offload, the firewall sees packets of their size on the wire.
	run("ip link add %v up gso_max_segs 1 master switch type veth peer name eth0 gso_max_segs 1 netns %[1]v", n)
	run("ip -n %v link set lo up", n)
	run("ip -n %v link set eth0 up", n)
	run("ip -n %v addr add %v/24 dev eth0", n, ipv4(n.host))
	run("ip -n %v addr add %v/64 dev eth0 nodad", n, ipv6(n.host))
	s.setRecord(n.hostName(), n.host)
	s.setRecord(n.meshName(), n.host)
	return n
}

func installedProgram() string { return must(filepath.Abs(filepath.Join(*binDir, "causewayd"))) }

func faketimeLibrary() string {
	for _, dir := range []string{"/usr/lib/*", "/usr/lib*"} {
		if found := must(filepath.Glob(dir + "/faketime/libfaketimeMT.so.1")); len(found) > 0 {
			return found[0]
		}
	}
	return ""
}

// configure sets only what has no usable default. The map has no addresses, as with dynamic DNS, so that DNS faults reach clients.
func (n *node) configure(r *round) {
	config := fmt.Sprintf(`name = %q
data_dir = %q
region = { id = %d, code = "r%[3]d" }
advertise = { host_name = %q, mesh = "%s:7443" }
admission = { sources = ["verify_url"], verify_url = "http://%v:%d/verify", verify_url_plain = true }
metrics.listen = "0.0.0.0:9090"
prober.check_addresses = false
`, n.name, n.dataDir(), n.region, n.hostName(), n.meshName(), ipv4(siteHost), admissionPort)
	if r.size == 1 {
		config += "standalone = true\n"
	} else {
		var seeds []string
		for _, seed := range r.nodes {
			seeds = append(seeds, fmt.Sprintf(`"%s:7443"`, seed.meshName()))
		}
		config += fmt.Sprintf("mesh_key_file = %q\ndiscovery.static = [%s]\n", meshKeyFile, strings.Join(seeds, ", "))
	}
	if r.tls == selfSigned {
		config += "tls.self_signed = true\n"
	} else {
		r.site.ca.issue(n, certificateLifetime)
		config += fmt.Sprintf("tls = { cert_file = %q, key_file = %q }\n", n.path("tls.crt"), n.path("tls.key"))
	}
	writeFile(n.path("node.toml"), config+r.extraConfig)
	if r.tls == publicCA {
		n.env = append(n.env, "SSL_CERT_FILE="+os.Getenv("SSL_CERT_FILE"))
	}
	if r.setsClocks() {
		writeFile(n.path("clock"), "+0")
		n.env = append(n.env, "LD_PRELOAD="+faketimeLibrary(), "FAKETIME_TIMESTAMP_FILE="+n.path("clock"),
			"FAKETIME_CACHE_DURATION=1", "FAKETIME_DONT_FAKE_MONOTONIC=1", "NO_FAKE_STAT=1")
	}
}

// start returns when the node answers its operator, or has exited. It does nothing if the node runs or was removed.
func (n *node) start() {
	if n.process != nil || n.removed {
		return
	}
	args := append([]string{"--net=/run/netns/" + n.name, "prlimit", "--fsize=" + n.fileSizeLimit + ":", "env", "-i"}, n.env...)
	cmd := exec.Command("nsenter", append(args, n.program, "--config", n.path("node.toml"))...)
	// The wrapper makes the log a pipe, to which the file size limit does not apply.
	cmd.Stderr = struct{ io.Writer }{n.log}
	check(cmd.Start())
	exited := make(chan struct{})
	n.process, n.exited = cmd.Process, exited
	go func() {
		_ = cmd.Wait()
		close(exited)
	}()
	if !eventually(startTimeout, func() bool { return !n.running() || n.status().err == nil }) {
		violate(survival, "%v does not answer %v after its start", n, startTimeout)
	}
	n.delaySyncs(n.syncDelay)
}

func (n *node) running() bool {
	select {
	case <-n.exited:
		return false
	default:
		return n.process != nil
	}
}

func (n *node) responsive() bool { return n.running() && !n.paused && !n.removed }

func (n *node) stop(signal syscall.Signal) {
	if n.process == nil {
		return
	}
	_ = n.process.Signal(signal)
	n.stopTracer()
	n.pause(false)
	select {
	case <-n.exited:
	case <-time.After(stopTimeout):
		note("%v did not stop within %v, and is killed", n, stopTimeout)
		_ = n.process.Kill()
		<-n.exited
	}
	n.process = nil
}

func (n *node) pause(paused bool) {
	n.paused = paused
	if n.running() {
		_ = n.process.Signal(map[bool]syscall.Signal{true: syscall.SIGSTOP, false: syscall.SIGCONT}[paused])
	}
}

func (n *node) limitFileSize(limit string) {
	n.fileSizeLimit = limit
	if n.running() {
		run("prlimit --pid %d --fsize=%s:", n.process.Pid, limit)
	}
}

func (n *node) delaySyncs(delay time.Duration) {
	n.stopTracer()
	n.syncDelay = delay
	if delay == 0 || !n.running() {
		return
	}
	n.tracer = exec.Command("strace", "-f", "-qq", "-o", os.DevNull, "-p", fmt.Sprint(n.process.Pid), "-e", "trace=fsync,fdatasync",
		"-e", fmt.Sprintf("inject=fsync,fdatasync:delay_enter=%dms", delay.Milliseconds()))
	check(n.tracer.Start())
	if !eventually(startTimeout, func() bool { return !strings.Contains(n.procFile("status"), "TracerPid:\t0\n") }) {
		panic("strace failed to attach")
	}
}

func (n *node) stopTracer() {
	if n.tracer != nil {
		_ = n.tracer.Process.Kill()
		_ = n.tracer.Wait()
		n.tracer = nil
	}
}

func (n *node) procFile(name string) string {
	return string(must(os.ReadFile(fmt.Sprintf("/proc/%d/%s", n.process.Pid, name))))
}

func (n *node) logText() string { return string(must(os.ReadFile(n.log.Name()))) }

// firewall adds nftables rules to a hook, and returns a function that removes them.
func (n *node) firewall(hook string, rules ...string) func() {
	nft, table := "nsenter --net=/run/netns/"+n.name+" nft", "t"+rand.Text()
	run("%s add table inet %s { chain c { type filter hook %s priority 0; %s; }; }", nft, table, hook, strings.Join(rules, "; "))
	return func() { run("%s delete table inet %s", nft, table) }
}

// dropFrom drops the matching packets that come from the given nodes.
func (n *node) dropFrom(match string, sources ...*node) func() {
	var rules []string
	for _, source := range sources {
		rules = append(rules, fmt.Sprintf("ip saddr %v %s drop; ip6 saddr %v %[2]s drop", ipv4(source.host), match, ipv6(source.host)))
	}
	return n.firewall("input", rules...)
}

// command prepares `causeway` to run against this node. The command line is split at spaces.
func (n *node) command(ctx context.Context, format string, args ...any) *exec.Cmd {
	cmd := exec.CommandContext(ctx, filepath.Join(*binDir, "causeway"), strings.Fields(fmt.Sprintf(format, args...))...)
	cmd.Env = append(os.Environ(), "HOME="+workDir, "CAUSEWAY_SOCKET="+n.dataDir()+"/operator.sock")
	return cmd
}

// cli runs a command, and returns its standard output.
func (n *node) cli(format string, args ...any) ([]byte, error) {
	ctx, cancel := context.WithTimeout(context.Background(), commandTimeout)
	defer cancel()
	cmd := n.command(ctx, format, args...)
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	output, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("%w: %s", err, lastLine(stderr.String()))
	}
	return output, err
}

// operate runs a command, records it in the timeline, and reports whether it exited with 0.
func (n *node) operate(format string, args ...any) bool {
	output, err := n.cli(format, args...)
	result := "exit status 0: " + lastLine(string(output))
	if err != nil {
		result = err.Error()
	}
	note("%v$ causeway %s: %s", n, fmt.Sprintf(format, args...), result)
	return err == nil
}

func lastLine(text string) string {
	text = strings.TrimSpace(text)
	return text[strings.LastIndexByte(text, '\n')+1:]
}
