package main

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
)

// gateway is the test's own address on the machines' network.
const gateway = "192.0.2.254"

// containers are machines that boot: a Debian with cloud-init each, on a bridge of this test's own network.
type containers struct {
	t                     *testing.T
	debian, packages, dir string
	running               map[string]*exec.Cmd
	born                  int
	// Further arguments of systemd-nspawn.
	options []string
}

func (c *containers) start(name, address, userData string) {
	c.born++
	own := filepath.Join(c.dir, fmt.Sprint(c.born))
	write(c.t, own+"/seed/user-data", userData)
	write(c.t, own+"/seed/meta-data", fmt.Sprintf("instance-id: i-%d\nlocal-hostname: %s\n", c.born, name))
	// Whoever has an address next is found there at once.
	card := fmt.Sprintf("02:00:00:00:00:%02s", address[strings.LastIndex(address, ".")+1:])
	write(c.t, own+"/network/10-cloud.network", fmt.Sprintf("[Match]\nName=host0\n[Link]\nMACAddress=%s\n[Network]\nAddress=%s/24\nLinkLocalAddressing=no\n", card, address))
	machine := exec.Command("./boot", "--network-bridge=cloud", fmt.Sprint("--machine=cloud", c.born), "--directory="+c.debian, "--bind-ro="+c.packages+":/media",
		"--bind-ro="+own+"/seed:/var/lib/cloud/seed/nocloud", "--bind-ro="+own+"/network:/etc/systemd/network", "--bind-ro="+c.dir+"/hosts:/etc/hosts")
	machine.Args = append(machine.Args, c.options...)
	machine.Stderr = c.t.Output()
	if err := machine.Start(); err != nil {
		c.t.Error(err)
		return
	}
	c.running[name] = machine
}

func (c *containers) end(name string) {
	if machine := c.running[name]; machine != nil {
		_ = machine.Process.Signal(syscall.SIGTERM)
		_ = machine.Wait()
		delete(c.running, name)
	}
}

func (c *containers) publish(addresses map[string][]string) {
	hosts := "127.0.0.1 localhost\n"
	for name, all := range addresses {
		for _, address := range all {
			hosts += fmt.Sprintf("%s %s.example.net\n", address, name)
		}
	}
	write(c.t, c.dir+"/hosts", hosts)
}

// status is a part of what `causeway cluster status` says.
type status struct {
	FleetID string `json:"fleet_id"`
	Healthy bool
	Voters  []string
	Nodes   []any
}

// bridge is held by the test whose machines are running: all tests use the same addresses.
var bridge sync.Mutex

// booted is a workspace at Hetzner whose machines boot.
type booted struct {
	*workspace
	machines  *containers
	key       string
	publicKey string
}

func newBooted(t *testing.T) *booted {
	machines := &containers{t: t, debian: needs(t, "CAUSEWAY_DEBIAN"), packages: needs(t, "CAUSEWAY_PACKAGES"), dir: t.TempDir(), running: map[string]*exec.Cmd{}}
	w := &booted{workspace: atHetzner(t), machines: machines, key: filepath.Join(machines.dir, "operator")}
	w.cloud.machines = machines
	machines.publish(nil)
	bridge.Lock()
	t.Cleanup(func() {
		defer bridge.Unlock()
		for name := range machines.running {
			machines.end(name)
		}
		shell(t, "ip link delete cloud")
	})
	shell(t, "ip link add cloud address 02:00:00:00:00:fe type bridge; ip addr add "+gateway+"/24 dev cloud; ip link set cloud up")
	w.publicKey = shell(t, `ssh-keygen -q -t ed25519 -N "" -f "$1"; cat "$1.pub"`, w.key)
	w.vars["cli"] = object{"path": os.Getenv("CAUSEWAY_BIN_DIR") + "/causeway"}
	w.env = append(w.env, "CAUSEWAY_CLI="+os.Getenv("CAUSEWAY_BIN_DIR")+"/causeway", standIn+"=")
	return w
}

// ssh runs a command on a node's machine.
func (w *booted) ssh(node, command string) string {
	w.t.Helper()
	return shell(w.t, `ssh -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null -o LogLevel=ERROR -i "$1" "root@$2" "$3"`, w.key, ipv4(w.servers()["relay-"+node]), command)
}

func TestBootedMachinesBecomeAFleetByOneApplyAndStayOne(t *testing.T) {
	w := newBooted(t)
	machines, there := w.machines, w.ssh
	whole := func(nodes int) (is status) {
		t.Helper()
		said := there("ash-1", "causeway -o json cluster status")
		if err := json.Unmarshal([]byte(said), &is); err != nil || !is.Healthy || len(is.Nodes) != nodes || len(is.Voters) != 3 {
			t.Fatalf("%v: %s", err, said)
		}
		return is
	}
	digest := func(file string) string {
		return shell(t, `sha256sum <"$1"`, filepath.Join(machines.packages, file))[:64]
	}

	w.vars["acme"], w.vars["ssh_key_file"], w.vars["watch"] = nil, w.key, "1s"
	w.vars["birth"] = birth(w.publicKey, "file:///media/hosted.deb", digest("first.deb"))

	t.Log("the first boot fails, and the next apply replaces those machines")
	write(t, machines.packages+"/hosted.deb", "an unfinished upload")
	if code, said := w.run("apply", "-auto-approve"); code == 0 || !strings.Contains(said, "checksum") {
		t.Fatalf("the apply ended with %d:\n%s", code, said)
	}
	shell(t, `cp "$1/first.deb" "$1/hosted.deb"`, machines.packages)
	w.apply()
	first := whole(4)
	there("nbg-1", "cloud-init schema --system && systemctl is-enabled causeway && test ! -e /etc/causeway/nonce && causeway ping hel-1")
	for _, output := range []string{"derp_map_json", "tailscale_policy", "headscale_yaml"} {
		shell(t, `cd "$1"; terraform output -raw "$2" >map; grep -q sha256-raw map; "$CAUSEWAY_BIN_DIR/causeway" derpmap check map`, w.root, output)
	}

	t.Log("somebody applies who knows none of the machines: they vouch by the mesh key, and by no other")
	next := strings.Repeat("cd", 32)
	shell(t, `rm -r "$1/.fleet"`, w.root)
	write(t, w.root+"/mesh.key", next)
	if code, said := w.run("apply", "-auto-approve"); code == 0 || !strings.Contains(said, "no secret was sent") {
		t.Fatalf("the apply ended with %d:\n%s", code, said)
	}
	write(t, w.root+"/mesh.key", meshKey)
	w.region("nbg")["nodes"] = 1
	w.apply()
	whole(3)

	t.Log("another release, mesh key, title and SSH key, on the same machines")
	w.changes()
	version := shell(t, `cat "$1/next.version"`, machines.packages)
	w.vars["release"] = object{"version": version, "source": machines.packages + "/next.deb", "sha256": digest("next.deb")}
	write(t, w.root+"/mesh.key", next)
	w.region("nbg")["title"] = "Nuremberg"
	colleague := shell(t, `ssh-keygen -q -t ed25519 -N "" -f "$1"; cat "$1.pub"`, w.key+"-colleague")
	w.vars["birth"].(object)["ssh_keys"] = []string{w.publicKey, colleague}
	w.apply()
	there("ash-1", "grep -F '"+colleague+"' .ssh/authorized_keys")
	w.vars["birth"].(object)["ssh_keys"] = []string{w.publicKey}
	w.apply()
	there("ash-1", "! grep -F '"+colleague+"' .ssh/authorized_keys")
	if changes := w.changes(); len(changes) > 0 || !strings.Contains(w.terraform("output", "-raw", "derp_map_json"), "Nuremberg") {
		t.Errorf("the title is not in the map, or the cloud was asked for %v", changes)
	}

	t.Log("two of three voters are replaced in one apply")
	for _, code := range []string{"nbg", "hel"} {
		w.region(code)["births"] = object{code + "-1": object{"generation": 2}}
	}
	w.apply()
	if last := whole(3); last.FleetID != first.FleetID || machines.born != 10 {
		t.Errorf("after %d machines, %v has become %v", machines.born, first, last)
	}
	for _, node := range []string{"nbg-1", "ash-1"} {
		if has := there(node, "causewayd --version; cat /var/lib/causeway/mesh.key*"); has != "causewayd "+version+"\n"+next {
			t.Errorf("%s has %s", node, has)
		}
	}

	t.Log("whoever has nothing but the state can still take all down")
	shell(t, `rm -r "$1/.fleet"`, w.root)
	write(t, w.root+"/mesh.key", meshKey)
	w.destroy()
	if left := w.servers(); len(left) > 0 {
		t.Errorf("left are %v", left)
	}
}
