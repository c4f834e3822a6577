package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"time"

	"tailscale.com/derp"
	"tailscale.com/derp/derphttp"
	"tailscale.com/net/netmon"
	"tailscale.com/net/stun"
	"tailscale.com/tailcfg"
	"tailscale.com/types/key"
	"tailscale.com/types/logger"
)

const (
	// attemptInterval is also the timeout of an attempt.
	attemptInterval = 8 * time.Second
	// attemptWindow is long enough for two attempts at every service.
	attemptWindow = 2*attemptInterval + 2*time.Second
	packetSize    = 1400
)

type serviceKind string

const (
	newLogin    serviceKind = "new-key"
	knownIPv4   serviceKind = "known-key-ipv4"
	knownIPv6   serviceKind = "known-key-ipv6"
	stunRequest serviceKind = "stun"
	// A login at the node's region, which ends at whichever node the map and the client choose.
	regionLogin serviceKind = "region-of"
	delivery    serviceKind = "packets"
)

// A service is something that clients keep trying. Only a delivery has a destination.
type service struct {
	kind     serviceKind
	node, to *node
}

func (s service) String() string {
	if s.to != nil {
		return fmt.Sprintf("%s(%v>%v)", s.kind, s.node, s.to)
	}
	return fmt.Sprintf("%s(%v)", s.kind, s.node)
}

func servicesOf(nodes []*node) (services []service) {
	for _, n := range nodes {
		for _, kind := range []serviceKind{newLogin, knownIPv4, knownIPv6, stunRequest, regionLogin} {
			services = append(services, service{kind: kind, node: n})
		}
		for _, to := range nodes {
			services = append(services, service{delivery, n, to})
		}
	}
	return services
}

// clients dial only what the DERP map lists, and record the outcomes.
type clients struct {
	site *site

	mu      sync.Mutex
	regions map[int]*tailcfg.DERPRegion
	// The last published entry of each node. It stays in use, as by clients with an old map.
	entries map[string]tailcfg.DERPNode
	// When the last successful attempt began.
	worked map[service]time.Time
	errs   map[service]error
}

func newClients(s *site) *clients {
	return &clients{site: s, entries: map[string]tailcfg.DERPNode{}, worked: map[service]time.Time{}, errs: map[service]error{}}
}

// publish gives the clients a map, and returns the names in it.
func (c *clients) publish(m tailcfg.DERPMap) (listed []string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.regions = m.Regions
	for _, id := range slices.Sorted(maps.Keys(m.Regions)) {
		for _, entry := range m.Regions[id].Nodes {
			c.entries[entry.Name] = *entry
			listed = append(listed, entry.Name)
		}
	}
	return listed
}

func (c *clients) entry(n *node) tailcfg.DERPNode {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.entries[n.name]
}

func (c *clients) record(s service, began time.Time, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.errs[s] = err
	if err == nil && began.After(c.worked[s]) {
		c.worked[s] = began
	}
}

func (c *clients) workedSince(s service, since time.Time) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.worked[s].After(since)
}

func (c *clients) lastError(s service) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if s.kind == delivery {
		return errors.New("no packet arrives")
	}
	return c.errs[s]
}

// start keeps trying every service until the context is cancelled.
func (c *clients) start(ctx context.Context, nodes []*node) {
	for _, s := range filter(servicesOf(nodes), func(s service) bool { return s.kind != delivery }) {
		known := c.site.newKey()
		go repeat(ctx, attemptInterval, func() {
			began := time.Now()
			c.record(s, began, c.attempt(s, known))
		})
	}
	for _, n := range nodes {
		go repeat(ctx, attemptInterval, func() {
			if c.login(service{kind: newLogin, node: n}, key.NewNode()) == nil {
				violate(integrity, "%v serves a key that the admission service does not allow", n)
			}
		})
	}
	c.startTraffic(ctx, nodes, time.Second)
}

func repeat(ctx context.Context, interval time.Duration, f func()) {
	time.Sleep(rand.N(interval))
	for ticks := time.Tick(interval); ctx.Err() == nil; <-ticks {
		f()
	}
}

func (c *clients) attempt(s service, known key.NodePrivate) error {
	switch s.kind {
	case stunRequest:
		return querySTUN(c.entry(s.node))
	case knownIPv4, knownIPv6:
		return c.login(s, known)
	default:
		return c.login(s, c.site.newKey())
	}
}

// newClient returns an upstream client for the part of the map that the service uses.
func (c *clients) newClient(s service, private key.NodePrivate) *derphttp.Client {
	entry := c.entry(s.node)
	region := &tailcfg.DERPRegion{RegionID: entry.RegionID, Nodes: []*tailcfg.DERPNode{&entry}}
	switch s.kind {
	case knownIPv4:
		entry.IPv6 = "none"
	case knownIPv6:
		entry.IPv4 = "none"
	case regionLogin:
		c.mu.Lock()
		region = c.regions[entry.RegionID]
		c.mu.Unlock()
	}
	return derphttp.NewRegionClient(private, logger.Discard, networkMonitor(), func() *tailcfg.DERPRegion { return region })
}

var networkMonitor = sync.OnceValue(netmon.NewStatic)

// login succeeds once a full-size packet to the client's own key has come back.
func (c *clients) login(s service, private key.NodePrivate) error {
	client := c.newClient(s, private)
	defer client.Close()
	defer time.AfterFunc(attemptInterval, func() { client.Close() }).Stop()
	packet := numbered(private.Public(), private.Public(), 0)
	for {
		message, err := client.Recv()
		switch message := message.(type) {
		case derp.ServerInfoMessage:
			err = client.Send(private.Public(), packet)
		case derp.ReceivedPacket:
			if !bytes.Equal(message.Data, packet) {
				violate(integrity, "%v received a packet that it did not send", s)
			}
			return nil
		}
		if err != nil {
			return err
		}
	}
}

func querySTUN(entry tailcfg.DERPNode) error {
	if entry.STUNPort == 0 {
		entry.STUNPort = 3478
	}
	socket, err := net.Dial("udp4", net.JoinHostPort(entry.HostName, fmt.Sprint(entry.STUNPort)))
	if err != nil {
		return err
	}
	defer socket.Close()
	check(socket.SetDeadline(time.Now().Add(attemptInterval)))
	if _, err := socket.Write(stun.Request(stun.NewTxID())); err != nil {
		return err
	}
	response := make([]byte, 1500)
	size, err := socket.Read(response)
	if err == nil {
		_, _, err = stun.ParseResponse(response[:size])
	}
	return err
}
