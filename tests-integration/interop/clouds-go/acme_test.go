package main

import (
	"bufio"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// follow starts a program and returns the lines that it prints. The program ends with the test.
func follow(t *testing.T, command *exec.Cmd) <-chan string {
	t.Helper()
	output, err := command.StdoutPipe()
	command.Stderr = command.Stdout
	if err != nil || command.Start() != nil {
		t.Fatalf("%v does not start", command)
	}
	t.Cleanup(func() {
		_ = command.Process.Kill()
		_ = command.Wait()
	})
	lines := make(chan string, 1<<16)
	go func() {
		defer close(lines)
		for scanner := bufio.NewScanner(output); scanner.Scan(); {
			lines <- scanner.Text()
		}
	}()
	return lines
}

// await reads lines until `count` of them have matched, and returns their submatches.
func await(t *testing.T, lines <-chan string, pattern string, count int) (found [][]string) {
	t.Helper()
	var read strings.Builder
	for line := range lines {
		fmt.Fprintln(&read, line)
		if match := regexp.MustCompile(pattern).FindStringSubmatch(line); match != nil {
			if found = append(found, match); len(found) == count {
				return found
			}
		}
	}
	t.Fatalf("%d of %d lines match %s:\n%s", len(found), count, pattern, &read)
	return nil
}

// startCA runs Pebble and a DNS server without records, makes the machines use both, and returns Pebble's log.
func (w *booted) startCA() <-chan string {
	t, dir, fixtures := w.t, w.machines.dir, needs(w.t, "CAUSEWAY_FIXTURES")
	dns := exec.Command(fixtures+"/pebble-challtestsrv", "-dnsserver="+gateway+":53", "-management=127.0.0.1:8055",
		"-defaultIPv4=", "-defaultIPv6=", "-http01=", "-https01=", "-tlsalpn01=", "-doh=")
	await(t, follow(t, dns), "Starting management server", 1)

	shell(t, `cd "$1"; openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -subj /CN=pebble -keyout pebble.key -out pebble.pem \
		-addext "subjectAltName=IP:$2" -addext basicConstraints=critical,CA:FALSE`, dir, gateway)
	write(t, dir+"/pebble.json", fmt.Sprintf(`{"pebble": {"listenAddress": "%[1]s:14000", "managementListenAddress": "%[1]s:15000",
		"certificate": "pebble.pem", "privateKey": "pebble.key", "httpPort": 80, "tlsPort": 443, "retryAfter": {"authz": 1, "order": 1}}}`, gateway))
	pebble := exec.Command(fixtures+"/pebble", "-config=pebble.json", "-dnsserver="+gateway+":53")
	pebble.Dir, pebble.Env = dir, append(os.Environ(), "PEBBLE_VA_NOSLEEP=1")
	log := follow(t, pebble)
	await(t, log, "ACME directory available", 1)

	shell(t, `cd "$1"; cp pebble.pem roots.pem; curl -fsS --retry 5 --retry-connrefused --cacert pebble.pem "https://$2:15000/roots/0" >>roots.pem`, dir, gateway)
	write(t, dir+"/resolv.conf", "nameserver "+gateway+"\n")
	w.machines.options = []string{"--bind-ro=" + dir + "/roots.pem:/etc/ssl/certs/ca-certificates.crt", "--bind-ro=" + dir + "/resolv.conf:/etc/resolv.conf"}
	return log
}

func TestBootedMachinesOfThePageGetCertificatesOnceTheirRecordsArePublished(t *testing.T) {
	w := newBooted(t)
	ca := w.startCA()
	version := shell(t, `dpkg-deb --field "$1/first.deb" Version`, w.machines.packages)
	deb := filepath.Join(w.root, "causeway_"+version+"_amd64.deb")
	shell(t, `cp "$1/first.deb" "$2"`, w.machines.packages, deb)
	w.usePageVariables(w.publicKey)
	w.vars["ssh_key_file"] = w.key
	w.vars["acme"] = object{"directory": "https://" + gateway + ":14000/dir"}

	apply := follow(t, w.command("apply", "-auto-approve", "-input=false"))
	list := await(t, apply, `certificates need these DNS records: (.*)\]$`, 1)[0][1]
	records := regexp.MustCompile(`(\S+) \d+ IN A ([\d.]+)`).FindAllStringSubmatch(list, -1)
	// One for each of three nodes, three regions and three peers.
	if len(records) != 9 {
		t.Fatalf("expected 9 A records: %s", list)
	}
	await(t, ca, "order .* set INVALID", 3)
	for _, record := range records {
		shell(t, `curl -fsS -d "{\"host\": \"$1\", \"addresses\": [\"$2\"]}" http://127.0.0.1:8055/add-a`, record[1], record[2])
	}
	await(t, apply, "^Apply complete", 1)
	for range apply {
	}

	w.ssh("nbg-1", "causeway cluster status && curl -fsS https://ash-1.relay.example.net/derp/probe && causeway ping hel-1")
	if code, said := w.run("plan", "-detailed-exitcode", "-input=false"); code != 0 {
		t.Errorf("the plan after the apply is not empty:\n%s", said)
	}
}
