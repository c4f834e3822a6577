package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"os/exec"
	"strings"

	"tailscale.com/types/key"
)

const policyFile = workDir + "/policy.toml"

// The exit code of `policy apply` if a node has not confirmed the revision.
const exitUnconfirmed = 4

var deniedKeys string

func applyPolicy(r *round, _ *node) bool {
	inForce, err := r.revokeKey(r.console(nil))
	if err != nil {
		if note("causeway policy apply: %v", err); len(r.reached) == 0 {
			violate(noFalseAlarm, "a valid policy was refused, although nothing is broken")
		}
		return false
	}
	if note("the policy is in force on %v", inForce); len(r.reached) == 0 && len(inForce) != len(r.members()) {
		violate(survival, "the policy reached only %v, although nothing is broken", inForce)
	}
	return true
}

// revokeKey applies a policy that denies a key that the admission service allows. No node that confirms the revision may serve it.
func (r *round) revokeKey(console *node) (inForce []string, err error) {
	revoked := r.site.newKey()
	// The list only grows, because the fleet refuses a policy that would readmit a key.
	deniedKeys += revoked.Public().String() + "\n"
	writeFile(workDir+"/deny", deniedKeys)
	writeFile(policyFile, fmt.Sprintf(`[admission]
sources = ["deny_file", "verify_url"]
deny_file = "deny"
verify_url = "http://%v:%d/verify"
verify_url_plain = true
`, ipv4(siteHost), admissionPort))
	output, err := console.cli("-o json policy apply --yes %s", policyFile)
	var exit *exec.ExitError
	if err != nil && !(errors.As(err, &exit) && exit.ExitCode() == exitUnconfirmed && len(output) > 0) {
		return nil, err
	}
	var applied struct {
		InForce []string `json:"in_force"`
	}
	check(json.Unmarshal(output, &applied))
	for _, name := range applied.InForce {
		r.revoked[r.named(name)] = revoked
	}
	r.checkRevocations()
	return applied.InForce, nil
}

// checkRevocations requires that each node still refuses the key that it was last told to.
func (r *round) checkRevocations() {
	inParallel(r.observers(), func(n *node) bool {
		revoked, ok := r.revoked[n]
		if ok && r.clients.login(service{kind: newLogin, node: n}, revoked) == nil {
			violate(integrity, "%v serves a key that the policy revokes", n)
		}
		return ok
	})
}

// applyLockout tries a policy that admits none of the clients, without consenting to that.
func applyLockout(r *round, _ *node) bool {
	writeFile(workDir+"/allow", key.NewNode().Public().String()+"\n")
	writeFile(policyFile, "[admission]\nsources = ['allow_file']\nallow_file = 'allow'\n")
	console := r.console(nil)
	// The guard protects connected clients, and other faults may have left none.
	if preview, _ := console.cli("-o jsonl policy diff %s", policyFile); len(r.active) > 0 && strings.Contains(string(preview), `"clients":0`) {
		return false
	}
	return console.operate("policy apply %s", policyFile)
}
