package main

import (
	"cmp"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// call is a root that passes `variables` to the module at `source`, which is below terraform/.
func call(source, arguments string, variables ...string) string {
	var declared string
	for _, name := range variables {
		declared += fmt.Sprintf("variable %q {}\n", name)
		arguments += fmt.Sprintf("\n%s = var.%s", name, name)
	}
	return fmt.Sprintf("%smodule \"relays\" {\nsource = \"../%s\"\n%s\n}\n", declared, source, arguments)
}

// pageBlock is the HCL block of the page on modules that starts with `first`.
func pageBlock(t *testing.T, first string) string {
	t.Helper()
	_, rest, found := strings.Cut(shell(t, "cat ../../../docs/operations/terraform-module.md"), "```hcl\n"+first)
	if !found {
		t.Fatalf("the page has no block that starts with %q", first)
	}
	block, _, _ := strings.Cut(rest, "```")
	return first + block
}

// validate checks a root beside a copy of the modules.
func validate(t *testing.T, root string) {
	t.Helper()
	dir := t.TempDir()
	copyFolder(t, "../../../terraform", dir)
	write(t, dir+"/own/main.tf", root)
	shell(t, `cd "$1/own"; "$2" init -no-color >/dev/null; "$2" validate -no-color`, dir, cmp.Or(os.Getenv("TERRAFORM"), "terraform"))
}

// callAsModule moves to a root that calls fleets/hetzner, and that alone knows the cloud's endpoint and token.
func (w *workspace) callAsModule(arguments string) {
	w.t.Helper()
	var endpoint string
	w.env = slices.DeleteFunc(w.env, func(variable string) bool {
		if value, is := strings.CutPrefix(variable, "HCLOUD_ENDPOINT="); is {
			endpoint = value
		}
		return strings.HasPrefix(variable, "HCLOUD_")
	})
	w.root = filepath.Join(w.root, "../../own")
	provider := strings.Replace(pageBlock(w.t, "terraform {"), "var.hcloud_token", fmt.Sprintf("%q\nendpoint = %q", token, endpoint), 1)
	write(w.t, w.root+"/provider.tf", provider)
	write(w.t, w.root+"/main.tf", call("fleets/hetzner", arguments, slices.Sorted(maps.Keys(w.vars))...))
	write(w.t, w.root+"/mesh.key", meshKey)
	w.terraform("init", "-input=false")
}

func TestTheCallersProviderDecidesTheAccount(t *testing.T) {
	w := newWorkspace(t, "hetzner", object{"nbg": region(901, "nbg1", 1, 1)}, object{})
	w.callAsModule("count = 1")
	w.apply()
	if w.servers()["relay-nbg-1"] == nil {
		t.Fatalf("the servers are %v", w.servers())
	}

	w.env = append(w.env, "CAUSEWAY_TEARDOWN=1")
	w.terraform("destroy", "-auto-approve", "-input=false", "-target=module.relays")
	if left := w.terraform("show"); len(w.servers()) > 0 || strings.Contains(left, "\nresource ") {
		t.Errorf("the servers are %v, and the state has\n%s", w.servers(), left)
	}
}

// Terraform refuses both arguments for a module that configures a provider.
func TestEveryCloudFleetAcceptsCountAndDependsOn(t *testing.T) {
	t.Parallel()
	for _, source := range []string{"fleets/hetzner", "fleets/digitalocean", "modules/fleet-aws", "modules/fleet-hetzner-aws"} {
		t.Run(source, func(t *testing.T) {
			root := call(source, "count = 1\ndepends_on = [terraform_data.first]", "fleet", "birth", "operator_cidrs")
			validate(t, root+"resource \"terraform_data\" \"first\" {}\n")
		})
	}
}

// Terraform spreads this setting to all that the caller's resource depends on.
func TestACallersCreateBeforeDestroyDeletesNoMachineWithoutADrain(t *testing.T) {
	w := newWorkspace(t, "hetzner", object{"nbg": region(901, "nbg1", 2, 1)}, object{})
	w.callAsModule("")
	write(t, w.root+"/own.tf", "resource \"terraform_data\" \"own\" {\ninput = [module.relays.nodes, module.relays.derp_map_json]\nlifecycle { create_before_destroy = true }\n}\n")
	w.apply()
	before := w.servers()["relay-nbg-2"]["id"]

	w.region("nbg")["births"] = object{"nbg-2": object{"generation": 2}}
	code, said := w.run("apply", "-auto-approve", "-input=false")
	if code == 0 || w.servers()["relay-nbg-2"]["id"] != before {
		t.Errorf("the apply has ended with %d, after %v:\n%s", code, w.fleet.said, said)
	}
}
