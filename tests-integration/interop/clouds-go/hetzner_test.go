package main

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

func atHetzner(t *testing.T) *workspace {
	return newWorkspace(t, "hetzner", object{"nbg": region(901, "nbg1", 2, 1), "hel": region(902, "hel1", 1, 1), "ash": region(903, "ash", 1, 1)}, object{})
}

func TestAFleetIsMadeGrowsAndGoes(t *testing.T) {
	w := atHetzner(t)
	w.apply()
	before := w.servers()
	if len(before) != 4 {
		t.Fatalf("there are %d servers", len(before))
	}
	for name, server := range before {
		open := ports(w.cloud.firewalls(server))
		if want := []string{"icmp", "tcp 22", "tcp 443", "tcp 7443", "tcp 7443", "tcp 80", "udp 3478"}; !slices.Equal(open, want) {
			t.Errorf("%s: open are %v", name, open)
		}
		userData := server["user_data"].(string)
		if len(userData) > 12000 || strings.Contains(userData, meshKey) || !strings.Contains(userData, fmt.Sprintf("name = %q", strings.TrimPrefix(name, "relay-"))) {
			t.Errorf("%s: was told\n%s", name, userData)
		}
	}
	if records := w.cloud.things["rrsets"]; records["peers.relay/A"] == nil || records["nbg-2.relay/AAAA"] == nil || len(records) != 2*(4+3+1) {
		t.Errorf("records: %v", records)
	}
	if !w.fleet.hasSaid("install nbg-1") || !w.fleet.hasSaid("apply") {
		t.Errorf("nobody made a fleet of the machines: %v", w.fleet.said)
	}
	state, err := os.ReadFile(filepath.Join(w.root, "terraform.tfstate"))
	if err != nil || strings.Contains(string(state), meshKey) || strings.Contains(string(state), token) {
		t.Errorf("the state holds a secret: %v", err)
	}

	w.changes()
	w.vars["regions"].(object)["sin"] = region(904, "sin", 1, 0)
	w.region("nbg")["title"] = "Nuremberg"
	w.vars["birth"].(object)["ssh_keys"] = []string{"ssh-ed25519 AAAAC3", "ssh-ed25519 AAAAC4 colleague"}
	w.apply()
	for name, server := range before {
		if now := w.servers()[name]; now["id"] != server["id"] || now["user_data"] != server["user_data"] {
			t.Errorf("another region and a colleague's key changed %s", name)
		}
	}
	if userData := w.servers()["relay-sin-1"]["user_data"].(string); !strings.Contains(userData, "AAAAC4") {
		t.Errorf("the new machine lacks the colleague's key:\n%s", userData)
	}
	for _, change := range w.changes() {
		if strings.HasPrefix(change, "DELETE") {
			t.Errorf("another region removed something: %s", change)
		}
	}

	w.destroy()
	for kind, things := range w.cloud.things {
		if len(things) > 0 {
			t.Errorf("%d %s are left", len(things), kind)
		}
	}
}

func ports(firewalls []object) []string {
	var open []string
	for _, firewall := range firewalls {
		for _, rule := range firewall["rules"].([]any) {
			port, _ := rule.(object)["port"].(string)
			open = append(open, strings.TrimSpace(fmt.Sprint(rule.(object)["protocol"], " ", port)))
		}
	}
	slices.Sort(open)
	return open
}

func TestARaisedGenerationReplacesOneMachineWhichKeepsItsAddresses(t *testing.T) {
	w := atHetzner(t)
	w.apply()
	before := w.servers()
	w.changes()

	w.region("nbg")["births"] = object{"nbg-2": object{"generation": 2}}
	w.apply()

	for name, server := range before {
		now := w.servers()[name]
		if replaced := now["id"] != server["id"]; replaced != (name == "relay-nbg-2") {
			t.Errorf("%s: replaced is %v", name, replaced)
		}
		if ipv4(now) != ipv4(server) {
			t.Errorf("%s has another address", name)
		}
	}
	if !w.fleet.hasSaid("make room nbg-2") {
		t.Errorf("nbg-2 did not leave: %v", w.fleet.said)
	}

	w.changes()
	w.vars["birth"].(object)["ssh_keys"] = []string{"ssh-ed25519 AAAAC4 colleague"}
	w.vars["machines"] = object{"all": object{"ssh_keys": []string{"colleague"}}}
	w.apply()
	if changes := w.changesBesidesLabels(); len(changes) > 0 {
		t.Errorf("other keys have asked the cloud for %v", changes)
	}
}

func TestACorrectedKeyRepairsAFirstBootAndARemovedAccountKeyIsRevoked(t *testing.T) {
	w := newWorkspace(t, "hetzner", object{"nbg": region(901, "nbg1", 1, 1)}, object{"all": object{"ssh_keys": []string{"leaver"}}})
	delete(w.vars, "zone")
	w.fleet.lockedOut = "nbg-1"
	if code, said := w.run("apply", "-auto-approve", "-input=false"); code == 0 || len(w.servers()) != 1 {
		t.Fatalf("the first boot did not fail:\n%s", said)
	}
	w.vars["birth"].(object)["ssh_keys"] = []string{"ssh-ed25519 AAAAC4 corrected"}
	w.terraform("apply", "-auto-approve", "-input=false")
	if server := w.servers()["relay-nbg-1"]; !strings.Contains(server["user_data"].(string), "AAAAC4") || server["ssh_keys"] == nil {
		t.Fatalf("the machine lacks a key: %v", server)
	}

	w.vars["machines"] = object{}
	w.apply()
	if keys := w.servers()["relay-nbg-1"]["ssh_keys"]; keys != nil || !w.fleet.hasSaid("make room nbg-1") {
		t.Errorf("the machine has the account keys %v, after %v", keys, w.fleet.said)
	}

	// A pending dependency defers the data sources of a module.
	write(t, w.root+"/pending.tf", `resource "terraform_data" "pending" {}`)
	shell(t, `sed -i '/^module "region"/a depends_on = [terraform_data.pending]' "$1/main.tf"`, w.root)
	w.refusesPlan("nbg-1: Terraform has deferred reading the machine's tags")
}

// The modules let each machine wait for its own node to leave, and for no other machine. The guard refuses what would change that.
func TestAllMachinesAreReplacedInOneApplyOneAfterTheOther(t *testing.T) {
	w := atHetzner(t)
	w.apply()
	before := w.servers()
	w.changes()

	w.vars["machines"] = object{"all": object{"server_type": "cx33"}}
	w.vars["birth"].(object)["ssh_keys"] = []string{"ssh-ed25519 AAAAC4 colleague"}
	w.vars["regions"].(object)["sin"] = region(904, "sin", 1, 0)
	if said := w.guard(); !strings.Contains(said, `["sin"].hcloud_placement_group`) {
		t.Errorf("a new region holds up all machines, and the guard says: %s", said)
	}
	delete(w.vars["regions"].(object), "sin")
	w.region("hel")["nodes"] = 2
	if said := w.guard(); said != "the plan may be applied" {
		t.Errorf("a new node holds up nobody, and the guard says: %s", said)
	}
	w.apply()

	for name, server := range before {
		if now := w.servers()[name]; now["id"] == server["id"] || now["server_type"].(object)["name"] != "cx33" {
			t.Errorf("%s is the old machine", name)
		} else if userData := now["user_data"].(string); !strings.Contains(userData, "AAAAC4") || strings.Contains(userData, "AAAAC3") {
			t.Errorf("%s has booted with the old keys", name)
		}
	}
	away := ""
	for _, change := range w.changes() {
		if strings.Contains(change, "change_type") || strings.Contains(change, "poweroff") {
			t.Errorf("a machine was changed in place: %s", change)
		}
		if strings.HasPrefix(change, "DELETE servers/") {
			if away != "" {
				t.Errorf("%s while %s was away", change, away)
			}
			away = change
		}
		if strings.HasPrefix(change, "POST servers ") && !strings.HasSuffix(change, "hel-2") {
			away = ""
		}
	}
}

func TestAnApplyThatFailedIsFinishedByTheNext(t *testing.T) {
	w := atHetzner(t)
	w.cloud.trouble = []refusal{
		{method: "POST", path: "primary_ips", status: 429, code: "rate_limit_exceeded"},
		{method: "GET", path: "actions", status: 429, code: "rate_limit_exceeded"},
		{method: "POST", path: "servers", status: 412, code: "resource_unavailable"},
		{method: "POST", path: "zones", status: 503, code: "unavailable"},
	}
	for _, why := range []string{"resource_unavailable", "503"} {
		if code, said := w.run("apply", "-auto-approve", "-input=false", "-parallelism=30"); code == 0 || !strings.Contains(said, why) {
			t.Fatalf("the apply ended with %d and not with %s:\n%s", code, why, said)
		}
	}
	w.apply()
	if servers := w.servers(); len(servers) != 4 {
		t.Errorf("there are %d servers", len(servers))
	}
}

// machineOf returns the type and image of a node's server.
func (w *workspace) machineOf(node string) string {
	server := w.servers()["relay-"+node]
	return fmt.Sprint(server["server_type"].(object)["name"], " ", server["image"].(object)["name"])
}

// refusesPlan checks that the plan fails with a message, in which line breaks do not count.
func (w *workspace) refusesPlan(message string) {
	w.t.Helper()
	code, said := w.run("plan", "-input=false")
	if code == 0 || !strings.Contains(strings.Join(strings.Fields(said), " "), message) {
		w.t.Fatalf("the plan ended with %d, and not with %q:\n%s", code, message, said)
	}
}

// useModulesOf replaces the workspace's modules and keeps its state.
func (w *workspace) useModulesOf(commit string) {
	w.t.Helper()
	modules := filepath.Join(w.root, "../..")
	shell(w.t, `find "$1" -name '*.tf' -delete`, modules)
	if commit == "" {
		copyFolder(w.t, "../../../terraform", modules)
	} else {
		shell(w.t, `git -C ../../.. archive "$2:terraform" >"$1/old.tar"; tar -C "$1" -xf "$1/old.tar"`, modules, commit)
	}
	w.terraform("init", "-input=false")
}

func TestNewDefaultsAndSoldOutTypesAffectOnlyNewMachines(t *testing.T) {
	w := atHetzner(t)
	delete(w.vars, "regions")
	delete(w.vars, "machines")
	w.useModulesOf("1405f52")
	w.terraform("apply", "-auto-approve", "-input=false", "-parallelism=30")
	w.changes()

	w.useModulesOf("")
	w.vars["machines"] = object{"nbg": object{"server_type": "cx33"}}
	w.refusesPlan("nbg-1 was created by earlier modules")
	w.cloud.stock["cx23"], w.cloud.images = nil, []string{"debian-13"}
	w.vars["machines"] = object{"nbg": object{"server_type": "cx23", "image": "debian-12"}}
	w.apply()
	if changes := w.changesBesidesLabels(); len(changes) > 0 || w.machineOf("hel-1") != "cx23 debian-12" {
		t.Fatalf("the new modules asked for %v", changes)
	}

	w.vars["regions"] = object{"nbg": region(901, "nbg1", 1, 1), "hel": region(902, "hel1", 1, 1), "ash": region(903, "ash", 1, 1)}
	w.region("nbg")["births"] = object{"nbg-1": object{"generation": 2}}
	w.refusesPlan("nbg-1 cannot be created: The server type cx23 is not available in nbg1. Choose `server_type` from: cpx12, cx33. " +
		"There is no image debian-12. Choose `image` from: debian-13.")

	delete(w.region("nbg"), "births")
	w.region("hel")["births"] = object{"hel-1": object{"generation": 2}}
	w.apply()
	if replaced, kept := w.machineOf("hel-1"), w.machineOf("ash-1"); replaced != "cpx12 debian-13" || kept != "cpx11 debian-12" {
		t.Errorf("the replacement is %s, and the machine that stayed is %s", replaced, kept)
	}
}

// usePageVariables takes the variables from the manual. The package must be in the root's directory.
func (w *workspace) usePageVariables(publicKey string) {
	w.t.Helper()
	_, variables, _ := strings.Cut(shell(w.t, "cat ../../../docs/operations/clouds.md"), "```hcl\n# fleet.auto.tfvars\n")
	variables, _, _ = strings.Cut(variables, "```")
	if lines := strings.Count(variables, "\n"); lines == 0 || lines > 10 {
		w.t.Fatalf("the page has %d lines of variables", lines)
	}
	variables = regexp.MustCompile(`ssh-ed25519 [^"]*`).ReplaceAllLiteralString(variables, publicKey)
	write(w.t, filepath.Join(w.root, "fleet.auto.tfvars"), variables)
	write(w.t, filepath.Join(w.root, "policy.toml"), "[admission]\n")
	w.vars = object{"cli": w.vars["cli"]}
}

func TestThePageLeadsToAFleetWithoutAHostedPackage(t *testing.T) {
	w := atHetzner(t)
	write(t, w.root+"/causeway_1.0.0+20270104.1530.8ab36a1_amd64.deb", "a package")
	w.usePageVariables("ssh-ed25519 AAAAC3")
	w.vars["regions"] = object{"nbg": region(901, "nbg", 1, 1)}
	w.refusesPlan("Hetzner has no location nbg. Choose `location` from: ash, hel1, nbg1, sin.")
	delete(w.vars, "regions")
	w.vars["policy"] = nil
	w.refusesPlan("Nothing says who may use the relays")
	delete(w.vars, "policy")

	said := w.terraform("apply", "-auto-approve", "-input=false", "-parallelism=30")
	record := "ash-1.relay.example.net. 300 IN A " + ipv4(w.servers()["relay-ash-1"])
	if at := strings.Index(said, record); at < 0 || at > strings.Index(said, "causeway_fleet.this: Creating") {
		t.Errorf("%q was not printed before the wait:\n%s", record, said)
	}
	if nbg, ash := w.machineOf("nbg-1"), w.machineOf("ash-1"); nbg != "cx23 debian-13" || ash != "cpx11 debian-13" {
		t.Errorf("the machines are %s and %s", nbg, ash)
	}
	w.cloud.stock = map[string][]string{"cx23": nil}
	w.destroy()
}
