package main

var (
	single = layout{1, 1, selfSigned}
	pair   = layout{2, 2, selfSigned}
	twins  = layout{2, 1, selfSigned}
	trio   = layout{3, 3, selfSigned}
)

// knownCases are explicit schedules. Add a failing seed here, because seeds change their meaning when a table grows.
var knownCases = []schedule{
	{name: "no-fault-1", layout: single, stages: []stage{{}}},
	{name: "no-fault-2", layout: layout{2, 1, publicCA}, stages: []stage{{}}},
	{name: "no-fault-3", layout: trio, stages: []stage{{}}},
	{name: "no-fault-5", layout: layout{5, 3, publicCA}, stages: []stage{{}}},

	{name: "closed-ports-spread", layout: trio, suffers: true, stages: []stage{{do("reject-port", 1)}, {do("reject-port", 0, 2)}}},
	{name: "every-port-closed", layout: trio, suffers: true, inSample: true, stages: []stage{{do("drop-port", 0, 1, 2)}}},
	{name: "only-port-closed", layout: single, suffers: true, stages: []stage{{do("reject-port", 0)}}},
	{name: "ipv6-closed", layout: trio, suffers: true, stages: []stage{{do("close-ipv6", 1)}}},
	{name: "admission-down", layout: single, suffers: true, inSample: true, stages: []stage{{do("admission-down", 0)}}},
	{name: "dead-packet-link", layout: pair, suffers: true, inSample: true, stages: []stage{{do("link-mtu", 0, 1)}}},
	{name: "every-node-dead", layout: pair, suffers: true, stages: []stage{{do("kill", 0, 1)}}},

	{name: "drain-beside-stalled-disk", layout: trio, stages: []stage{{do("stalled-disk", 1)}, {do("drain-and-stop", 2)}}},
	{name: "drain-last-working-node", layout: layout{2, 1, publicCA}, suffers: true, stages: []stage{{do("reject-port", 0)}, {do("drain", 1)}}},
	{name: "drain-as-admission-fails", layout: pair, suffers: true, stages: []stage{{do("admission-hangs", 0), do("drain", 1)}}},
	{name: "remove-isolated-last-node", layout: pair, suffers: true, stages: []stage{{do("reject-port", 0)}, {do("isolate", 1)}, {do("leave", 1), do("evict", 1)}}},
	{name: "bad-rollout", layout: trio, reaches: badRelease, stages: []stage{{do("bad-rollout", 0)}, {do("rollback", 0)}}},
	{name: "rollback-with-private-ca", layout: layout{3, 3, privateCA}, stages: []stage{{do("rollout", 0)}, {do("rollback", 0)}}},

	{name: "old-map-leave", layout: twins, oldMap: &oldMap{lists: []int{1}, leaves: true}, stages: []stage{{do("leave", 1), do("evict", 1)}, {do("reload-map", 0)}, {do("leave", 1)}}},
	{name: "old-map-hidden-leave", layout: twins, oldMap: &oldMap{lists: []int{1}, hidden: true, leaves: true}, stages: []stage{{do("leave", 1)}, {do("reload-map", 0)}, {do("leave", 1)}}},
	{name: "old-map-dead-link", layout: pair, oldMap: &oldMap{lists: []int{1}}, stages: []stage{{do("kill-link", 0), do("restart", 0, 1)}, {do("leave", 1)}}},
	{name: "old-map-broken-substitute", layout: layout{3, 1, selfSigned}, oldMap: &oldMap{lists: []int{1, 2}}, stages: []stage{{do("reject-port", 1)}, {do("leave", 2)}}},
	{name: "old-map-budget", layout: twins, oldMap: &oldMap{lists: []int{1}}, stages: []stage{{do("spend-budget", 1)}, {}}},
	{name: "old-map-hidden-budget", layout: twins, oldMap: &oldMap{lists: []int{1}, hidden: true}, stages: []stage{{do("kill-link", 0), do("spend-budget", 1)}, {}}},
	{name: "old-map-rollout", layout: trio, oldMap: &oldMap{lists: []int{1}}, stages: []stage{{do("rollout", 0)}}},

	{name: "policy-changes", layout: trio, stages: []stage{{do("apply-policy", 0), do("lockout-policy", 0)}, {do("stop", 2)}, {do("apply-policy", 0)}}},
	{name: "policy-without-quorum", layout: trio, stages: []stage{{do("apply-policy", 0)}, {do("kill", 0, 1), do("full-disk", 2), do("restart", 2)}}},
	{name: "restarts-while-admission-is-down", layout: pair, suffers: true, stages: []stage{{do("admission-down", 0, 1), do("restart", 0, 1)}, {do("apply-policy", 0)}}},

	{name: "mistaken-recovery", layout: trio, reaches: split, stages: []stage{{do("isolate", 2)}, {do("recover", 2), do("repair", 2)}}},
	{name: "recovery-beside-stalled-disk", layout: pair, reaches: split, stages: []stage{{do("stalled-disk", 0)}, {do("recover", 1)}}},
	{name: "two-fleets", layout: pair, reaches: split, stages: []stage{{do("stop", 1), do("rebuild-and-init", 0), do("repair", 1)}, {do("recover", 1)}}},
	{name: "restored-only-voter", layout: pair, stages: []stage{{do("restored-disk", 0)}}},
	{name: "restart-with-wrong-clock", layout: trio, stages: []stage{{do("clock-behind", 1), do("restart", 1)}}},
	{name: "clock-jump-behind-cut-link", layout: trio, stages: []stage{{do("cut-one-way", 2, 0)}, {do("clock-ahead", 2)}}},
	{name: "most-clocks-ahead", layout: trio, stages: []stage{{do("clock-ahead", 0, 2)}}},
	{name: "one-of-two-clocks-ahead", layout: pair, stages: []stage{{do("clock-ahead", 1)}}},
	{name: "clocks-agree-again", layout: pair, stages: []stage{{do("clock-behind", 1)}, {do("clock-behind", 0)}}},
	{name: "restart-with-full-disk", layout: single, stages: []stage{{do("full-disk", 0), do("restart", 0)}}},
}
