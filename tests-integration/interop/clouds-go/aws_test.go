package main

import (
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
)

// motoURL is in this test's own network, where nobody else has a port.
const motoURL = "http://127.0.0.1:5000"

func atHetznerAndAWS(t *testing.T) *workspace {
	needs(t, "CAUSEWAY_MOTO")
	regions := object{"nbg": region(901, "nbg1", 1, 1), "fra": region(902, "eu-central-1", 1, 1), "sao": region(903, "sa-east-1", 1, 1)}
	w := newWorkspace(t, "hetzner-aws", regions, object{})
	w.region("nbg")["target"], w.region("fra")["target"], w.region("sao")["target"] = "hetzner", "aws", "aws"
	return w
}

func TestAWSMakesAFleetReplacesItsMachinesAndTakesItAway(t *testing.T) {
	w := atHetznerAndAWS(t)
	moto := exec.Command(os.Getenv("CAUSEWAY_MOTO")+"/bin/python", "aws.py")
	moto.Stderr = os.Stderr
	said, _ := moto.StdoutPipe()
	if err := moto.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _, _ = moto.Process.Kill(), moto.Wait() })
	var image string
	if _, err := fmt.Fscanln(said, &image); err != nil {
		t.Fatal(err)
	}
	w.env = append(w.env, "AWS_ENDPOINT_URL="+motoURL, "AWS_ACCESS_KEY_ID=test", "AWS_SECRET_ACCESS_KEY=test", "AWS_EC2_METADATA_DISABLED=true", "AWS_MAX_ATTEMPTS=2")
	apply := func(instanceType string, keyName any) (nodes map[string]struct{ Machine, IPv4, IPv6 string }) {
		machine := object{"image": image, "instance_type": instanceType, "key_name": keyName}
		w.vars["machines"] = object{"fra": machine, "sao": machine}
		w.apply()
		if err := json.Unmarshal([]byte(w.terraform("output", "-json", "nodes")), &nodes); err != nil || len(nodes) != 3 {
			t.Fatal(err, nodes)
		}
		return nodes
	}

	before := apply("t3.micro", nil)
	replaced := apply("t3.small", nil)
	for name, is := range replaced {
		was, atAWS := before[name], name != "nbg-1"
		if is.IPv4 != was.IPv4 || is.IPv6 != was.IPv6 || (is.Machine != was.Machine) != atAWS || w.fleet.hasSaid("make room "+name) != atAWS {
			t.Errorf("%s was %v and is %v, after %v", name, was, is, w.fleet.said)
		}
	}

	w.vars["birth"].(object)["ssh_keys"] = []string{"ssh-ed25519 AAAAC4 colleague"}
	if now := apply("t3.small", "colleague"); !maps.Equal(now, replaced) {
		t.Errorf("new keys changed %v to %v", replaced, now)
	}
	if now := apply("t3.small", nil); now["fra-1"].Machine == replaced["fra-1"].Machine {
		t.Error("fra-1 has outlived its key pair")
	}
	w.destroy()
}

// block is a part of what `terraform providers schema -json` prints.
type block struct {
	Block struct {
		Attributes map[string]struct {
			Type                         any
			Required, Optional, Computed bool
		}
		BlockTypes map[string]block `json:"block_types"`
	}
}

func TestAWSHasTheSchemaThatMocksAreGiven(t *testing.T) {
	var told struct {
		Providers map[string]struct {
			Resources map[string]block `json:"resource_schemas"`
			Data      map[string]block `json:"data_source_schemas"`
		} `json:"provider_schemas"`
	}
	var recorded struct{ Resources, Data map[string]object }
	for text, into := range map[string]any{
		atHetznerAndAWS(t).terraform("providers", "schema", "-json"): &told,
		shell(t, "cat ../../../terraform/tests/schemas/aws.json"):    &recorded,
	} {
		if err := json.Unmarshal([]byte(text), into); err != nil {
			t.Fatal(err)
		}
	}
	aws := told.Providers["registry.terraform.io/hashicorp/aws"]
	for name, fields := range recorded.Resources {
		compare(t, name, fields, aws.Resources[name])
	}
	for name, fields := range recorded.Data {
		compare(t, name, fields, aws.Data[name])
	}
}

func compare(t *testing.T, place string, recorded object, told block) {
	for name, what := range recorded {
		if inner, is := what.([]any); is {
			compare(t, place+"."+name, inner[0].(object), told.Block.BlockTypes[name])
			continue
		}
		attribute := told.Block.Attributes[name]
		words := []string{fmt.Sprint(attribute.Type)}
		if nested, is := attribute.Type.([]any); is {
			words[0] = fmt.Sprintf("%v(%v)", nested...)
		}
		for i, holds := range []bool{attribute.Computed, attribute.Optional, attribute.Required} {
			if holds {
				words = slices.Insert(words, 0, []string{"computed", "optional", "required"}[i])
			}
		}
		if is := strings.Join(words, " "); is != what {
			t.Errorf("%s.%s is %q, not %q", place, name, is, what)
		}
	}
}
