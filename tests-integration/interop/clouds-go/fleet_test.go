package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"
)

// token is what the provider sends in place of a secret.
var token = strings.Repeat("0", 64)

// standIn is where this program, called as `causeway`, asks for what a fleet would do where no server runs a node.
const standIn = "CAUSEWAY_STAND_IN"

func TestMain(m *testing.M) {
	if fleet := os.Getenv(standIn); fleet != "" && os.Args[1] != "" && !strings.HasPrefix(os.Args[1], "-test.") {
		if slices.Contains(os.Args, "--help") {
			return
		}
		if os.Args[1] == "terraform" {
			if err := serveProvider(fleet); err != nil {
				panic(err)
			}
			return
		}
		if os.Getenv("CAUSEWAY_TEARDOWN") == "1" {
			os.Exit(0) // As `node leave` does.
		}
		response, err := http.PostForm(fleet, url.Values{"arg": os.Args[1:]})
		if err != nil || response.StatusCode != http.StatusOK {
			fmt.Fprintln(os.Stderr, "refused:", err)
			os.Exit(1)
		}
		os.Exit(0)
	}
	// Even a provider that ignores where it is sent reaches nobody.
	interfaces, err := net.Interfaces()
	if err != nil || len(interfaces) != 1 || interfaces[0].Name != "lo" {
		fmt.Fprintln(os.Stderr, "these tests run where there is no network but loopback: type `make cloud-test`")
		os.Exit(1)
	}
	os.Exit(m.Run())
}

// fleet is what the nodes would do: one makes room after the other, and is back when its new machine has been installed.
type fleet struct {
	sync.Mutex
	turn chan struct{}
	away string
	said []string
	// The next installation of this node fails, as with a wrong SSH key.
	lockedOut string
}

// turnMax is how long a node waits for its turn: Terraform does not make the machine that it waits for.
const turnMax = 3 * time.Minute

func (f *fleet) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	_ = r.ParseForm()
	arguments := r.Form["arg"]
	var machine struct{ Name string }
	_ = json.Unmarshal([]byte(arguments[slices.Index(arguments, "--machine")+1]), &machine) // Some commands are for all machines.
	makesRoom := slices.Contains(arguments, "--successor") && !f.hasSaid("remove "+machine.Name)
	if makesRoom {
		select {
		case f.turn <- struct{}{}:
		case <-time.After(turnMax):
			w.WriteHeader(http.StatusConflict)
			return
		}
	}
	f.Lock()
	defer f.Unlock()
	command := arguments[1]
	if command == "install" && machine.Name == f.lockedOut {
		f.lockedOut = ""
		w.WriteHeader(http.StatusForbidden)
		return
	}
	if makesRoom {
		command, f.away = "make room", machine.Name
	} else if command == "install" && f.away == machine.Name {
		f.away = ""
		<-f.turn
	}
	f.said = append(f.said, strings.TrimSpace(command+" "+machine.Name))
}

func (f *fleet) hasSaid(what string) bool {
	f.Lock()
	defer f.Unlock()
	return slices.Contains(f.said, what)
}

// Servers are no more than their records.
func (*fleet) start(_, _, _ string)        {}
func (*fleet) end(string)                  {}
func (*fleet) publish(map[string][]string) {}

// meshKey is that of every workspace at first.
var meshKey = strings.Repeat("ab", 32)

// workspace is a copy of a root, a cloud and a fleet.
type workspace struct {
	t     *testing.T
	root  string
	cloud *hetzner
	fleet *fleet
	env   []string
	vars  map[string]any
}

func newWorkspace(t *testing.T, root string, regions, machines object) *workspace {
	t.Helper()
	t.Parallel()
	dir := t.TempDir()
	copyFolder(t, "../../../terraform", dir)
	w := &workspace{t: t, root: filepath.Join(dir, "fleets", root), fleet: &fleet{turn: make(chan struct{}, 1)}}
	w.cloud = newHetzner(w.fleet)
	api, nodes := httptest.NewServer(w.cloud), httptest.NewServer(w.fleet)
	t.Cleanup(api.Close)
	t.Cleanup(nodes.Close)
	program, _ := os.Executable()
	w.vars = object{
		"fleet":          object{"name": "relay", "domain": "relay.example.net"},
		"acme":           object{"contact": "ops@example.net"},
		"birth":          birth("ssh-ed25519 AAAAC3", "https://example.net/causeway_1.0.0_amd64.deb", strings.Repeat("1", 64)),
		"regions":        regions,
		"zone":           "example.net",
		"operator_cidrs": []string{"198.51.100.7/32"},
		"machines":       machines,
		"config":         object{"admission": object{"open": true}},
		"cli":            object{"path": program},
	}
	write(t, filepath.Join(w.root, "mesh.key"), meshKey)
	w.env = append(os.Environ(), "HCLOUD_ENDPOINT="+api.URL, "HCLOUD_TOKEN="+token, standIn+"="+nodes.URL, "CAUSEWAY_CLI="+program)
	w.terraform("init", "-input=false")
	return w
}

func region(id int, location string, nodes, voters int) object {
	return object{"derp_region_id": id, "title": location, "location": location, "nodes": nodes, "voters": voters}
}

func birth(sshKey, url, sha256 string) object {
	return object{"ssh_keys": []string{sshKey}, "release": object{"version": "1.0.0", "artifacts": object{"linux-amd64": object{"url": url, "sha256": sha256}}}}
}

// region is what the variables say of one, to be changed.
func (w *workspace) region(code string) object { return w.vars["regions"].(object)[code].(object) }

func write(t *testing.T, file, text string) {
	t.Helper()
	if err := errors.Join(os.MkdirAll(filepath.Dir(file), 0o755), os.WriteFile(file, []byte(text), 0o644)); err != nil {
		t.Error(err)
	}
}

// shell types a script, and returns what it prints.
func shell(t *testing.T, script string, arguments ...string) string {
	t.Helper()
	said, err := exec.Command("sh", append([]string{"-ec", script, "sh"}, arguments...)...).CombinedOutput()
	if err != nil {
		t.Fatalf("%s %v: %v\n%s", script, arguments, err, said)
	}
	return strings.TrimSpace(string(said))
}

// needs is what `run` has made for a test.
func needs(t *testing.T, variable string) string {
	if os.Getenv(variable) == "" {
		t.Fatal("there is no", variable)
	}
	return os.Getenv(variable)
}

func copyFolder(t *testing.T, from, to string) {
	t.Helper()
	err := filepath.WalkDir(from, func(path string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		// The tests' mirror has our plugin.
		if entry.Name() == ".terraform" || entry.Name() == "terraform.d" {
			return fs.SkipDir
		}
		relative, _ := filepath.Rel(from, path)
		if entry.Name() == ".terraform.lock.hcl" {
			return nil
		}
		if entry.IsDir() {
			return os.MkdirAll(filepath.Join(to, relative), 0o755)
		}
		text, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		return os.WriteFile(filepath.Join(to, relative), text, 0o644)
	})
	if err != nil {
		t.Fatal(err)
	}
}

// command prepares a run of Terraform with the current variables.
func (w *workspace) command(arguments ...string) *exec.Cmd {
	w.t.Helper()
	text, err := json.Marshal(w.vars)
	if err != nil {
		w.t.Fatal(err)
	}
	write(w.t, filepath.Join(w.root, "test.auto.tfvars.json"), string(text))
	command := exec.Command("terraform", append(arguments, "-no-color")...)
	command.Dir, command.Env = w.root, w.env
	return command
}

// run is Terraform's exit code and what it said.
func (w *workspace) run(arguments ...string) (int, string) {
	w.t.Helper()
	var said bytes.Buffer
	command := w.command(arguments...)
	command.Stdout, command.Stderr = &said, &said
	if err := command.Run(); err != nil && command.ProcessState == nil {
		w.t.Fatal(err)
	}
	return command.ProcessState.ExitCode(), said.String()
}

func (w *workspace) terraform(arguments ...string) string {
	w.t.Helper()
	code, said := w.run(arguments...)
	if code != 0 {
		w.t.Fatalf("terraform %v: exit code %d\n%s", arguments, code, said)
	}
	return said
}

func (w *workspace) apply() {
	w.t.Helper()
	w.terraform("apply", "-auto-approve", "-input=false", "-parallelism=30")
	if code, said := w.run("plan", "-detailed-exitcode", "-input=false"); code != 0 {
		w.t.Fatalf("the plan after an apply is not empty:\n%s", said)
	}
}

// guard is what `causeway terraform guard` says of the next apply, which may replace whole regions.
func (w *workspace) guard() string {
	w.t.Helper()
	w.terraform("plan", "-input=false", "-out=plan")
	plan, err := w.command("show", "-json", "plan").Output()
	if err != nil {
		w.t.Fatal(err)
	}
	write(w.t, w.root+"/plan.json", string(plan))
	return shell(w.t, `"$CAUSEWAY_BIN_DIR/causeway" terraform guard --allow region "$1/plan.json" || [ $? = 6 ]`, w.root)
}

func (w *workspace) destroy() {
	w.t.Helper()
	w.env = append(w.env, "CAUSEWAY_TEARDOWN=1")
	w.terraform("destroy", "-auto-approve", "-input=false", "-parallelism=30")
}

// changes are those that were asked of the cloud since the last call.
func (w *workspace) changes() []string {
	w.cloud.Lock()
	defer w.cloud.Unlock()
	log := w.cloud.log
	w.cloud.log = nil
	return log
}

// changesBesidesLabels omits the updates of servers, which can change only a name or labels.
func (w *workspace) changesBesidesLabels() []string {
	return slices.DeleteFunc(w.changes(), func(change string) bool { return strings.HasPrefix(change, "PUT servers/") })
}

// servers are the machines by name, as they are now.
func (w *workspace) servers() map[string]object {
	w.cloud.Lock()
	defer w.cloud.Unlock()
	found := map[string]object{}
	for _, server := range w.cloud.things["servers"] {
		found[server["name"].(string)] = server
	}
	return found
}
