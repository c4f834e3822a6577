package main

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"sync/atomic"

	"gopkg.in/yaml.v3"
	"tailscale.com/tailcfg"
)

const (
	linkDir       = workDir + "/link"
	linkMapFile   = linkDir + "/default.yaml"
	controlConfig = workDir + "/headscale.yaml"
)

// A controlServer stands in for an unmanaged Headscale: it serves the file of a real link, as it was when last loaded.
type controlServer struct {
	link   *os.Process
	hidden bool
	served atomic.Pointer[tailcfg.DERPMap]
}

// startControl links the fleet. The server's first map has only the given nodes, as if the others had joined later.
func startControl(ctx context.Context, voter *node, listed []*node, hidden bool) *controlServer {
	c := &controlServer{hidden: hidden}
	c.served.Store(&tailcfg.DERPMap{})
	page := httptest.NewServer(http.HandlerFunc(c.debugPage))
	writeFile(controlConfig, fmt.Sprintf("metrics_listen_addr: %v\nderp: {urls: [], paths: [%s]}\n", page.Listener.Addr(), linkMapFile))

	token := regexp.MustCompile(`cwl1:\S+`).Find(must(voter.cli("token link")))
	link := exec.CommandContext(ctx, filepath.Join(*binDir, "causeway"), "link", string(token), "--no-names", "--dir", linkDir, "--headscale-config", controlConfig)
	link.Env = append(os.Environ(), "HOME="+workDir)
	link.Stderr = must(os.Create(filepath.Join(*outDir, "link.log")))
	check(link.Start())
	c.link = link.Process
	if !eventually(startTimeout, func() bool { _, err := os.Stat(linkMapFile); return err == nil }) {
		panic("the link writes no map")
	}
	c.load(listed)
	return c
}

// load serves the entries that the link's file has for the given nodes.
func (c *controlServer) load(nodes []*node) {
	var m tailcfg.DERPMap
	check(yaml.Unmarshal(must(os.ReadFile(linkMapFile)), &m))
	for id, region := range m.Regions {
		region.Nodes = filter(region.Nodes, func(entry *tailcfg.DERPNode) bool {
			return slices.ContainsFunc(nodes, func(n *node) bool { return n.isAt(entry) })
		})
		if len(region.Nodes) == 0 {
			delete(m.Regions, id)
		}
	}
	c.served.Store(&m)
	note("clients hold a map with %v", filter(nodes, c.lists))
}

func (n *node) isAt(entry *tailcfg.DERPNode) bool { return entry.HostName == n.hostName() }

func (c *controlServer) regions() []*tailcfg.DERPRegion {
	return slices.SortedFunc(maps.Values(c.served.Load().Regions), func(a, b *tailcfg.DERPRegion) int { return a.RegionID - b.RegionID })
}

func (c *controlServer) lists(n *node) bool {
	return slices.ContainsFunc(c.regions(), func(region *tailcfg.DERPRegion) bool { return slices.ContainsFunc(region.Nodes, n.isAt) })
}

// debugPage has the format of Headscale 0.29.
func (c *controlServer) debugPage(w http.ResponseWriter, request *http.Request) {
	if c.hidden || request.URL.Path != "/debug/derp" {
		http.Error(w, "debug access denied", http.StatusForbidden)
		return
	}
	type object = map[string]any
	regions := map[int]object{}
	for _, region := range c.regions() {
		var nodes []object
		for _, entry := range region.Nodes {
			nodes = append(nodes, object{"name": entry.Name, "hostname": entry.HostName, "derp_port": entry.DERPPort, "stun_port": entry.STUNPort})
		}
		regions[region.RegionID] = object{"region_id": region.RegionID, "region_name": region.RegionName, "nodes": nodes}
	}
	_ = json.NewEncoder(w).Encode(object{"configured": true, "total_regions": len(regions), "regions": regions})
}
