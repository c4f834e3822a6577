package main

import (
	"context"
	"slices"
	"sync"
	"time"

	"tailscale.com/derp"
	"tailscale.com/derp/derphttp"
	"tailscale.com/tailcfg"
	"tailscale.com/types/key"
	"tailscale.com/types/logger"
)

const (
	// A leave may try for 20 s. The rest is for the client to reconnect.
	strandedMax = 25 * time.Second
	// A link reports within linkTime which map is served.
	linkTime     = 35 * time.Second
	echoInterval = 500 * time.Millisecond
)

// An oldMap is what a round's clients hold until the step reload-map.
type oldMap struct {
	// The targets that it has entries for.
	lists []int
	// The control server does not tell the link which map it serves.
	hidden bool
	// The round fails unless a node has left by its end.
	leaves bool
}

// runWithOldMap runs the stages without the usual clients, whose logins at every node would suggest that the map is current.
func (r *round) runWithOldMap(ctx context.Context) {
	var listed []*node
	for _, target := range r.oldMap.lists {
		listed = append(listed, r.nodes[target])
	}
	r.control = startControl(ctx, r.nodes[0], listed, r.oldMap.hidden)
	holders := []*holder{
		{name: "a client that stays connected", stay: roundTimeout},
		{name: "a client that keeps reconnecting", stay: attemptInterval},
	}
	for _, h := range holders {
		h.start(ctx, r.control, r.site.newKey())
	}
	r.checkHolders(holders, linkTime)
	for _, steps := range r.stages {
		note("stage %v", steps)
		for _, step := range steps {
			r.apply(step)
		}
		hold := linkTime
		if len(r.active) > 0 {
			hold = holdTime + strandedMax
		}
		r.checkHolders(holders, hold)
	}
	if r.oldMap.leaves && len(r.members()) == r.size {
		violate(stranding, "no node could leave, although the clients hold the current map")
	}
	r.checkOutput()
}

// checkHolders waits, and judges the time since its last call. Only a fault or an explicit drain at every listed node excuses a pause.
func (r *round) checkHolders(holders []*holder, wait time.Duration) {
	for end := time.Now().Add(wait); time.Now().Before(end); time.Sleep(pollInterval) {
		r.poll()
	}
	listed := filter(r.nodes, r.control.lists)
	mustWork := slices.ContainsFunc(listed, func(n *node) bool { return r.mustWork(service{kind: knownIPv4, node: n}) })
	for _, h := range holders {
		pause := h.takeLongestPause().Round(echoInterval)
		note("the longest pause of %s was %v", h.name, pause)
		if mustWork && pause > strandedMax {
			violate(stranding, "%v do not explain that %s had no relay among %v for %v", r.active, h.name, listed, pause)
		}
	}
}

// A holder is a client that knows only the control server's map, and sends packets to itself through any of its regions.
type holder struct {
	name string
	// How long it keeps a connection.
	stay time.Duration

	mu       sync.Mutex
	lastEcho time.Time
	longest  time.Duration
}

func (h *holder) start(ctx context.Context, control *controlServer, private key.NodePrivate) {
	h.lastEcho = time.Now()
	go repeat(ctx, echoInterval, func() {
		for _, region := range control.regions() {
			h.connect(ctx, region, private)
		}
	})
}

// connect serves one connection until it ends.
func (h *holder) connect(ctx context.Context, region *tailcfg.DERPRegion, private key.NodePrivate) {
	ctx, disconnect := context.WithTimeout(ctx, h.stay)
	defer disconnect()
	client := derphttp.NewRegionClient(private, logger.Discard, networkMonitor(), func() *tailcfg.DERPRegion { return region })
	client.NotePreferred(true)
	context.AfterFunc(ctx, func() { client.Close() })
	silence := time.AfterFunc(silenceTimeout, disconnect)
	defer silence.Stop()
	for {
		message, err := client.Recv()
		if err != nil {
			return
		}
		switch message := message.(type) {
		case derp.ServerInfoMessage:
			own := private.Public()
			go repeat(ctx, echoInterval, func() { _ = client.Send(own, numbered(own, own, 0)) })
		case derp.PingMessage:
			go client.SendPong(message)
		case derp.ReceivedPacket:
			silence.Reset(silenceTimeout)
			h.recordEcho()
		}
	}
}

func (h *holder) recordEcho() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.longest = max(h.longest, time.Since(h.lastEcho))
	h.lastEcho = time.Now()
}

func (h *holder) takeLongestPause() time.Duration {
	h.mu.Lock()
	defer h.mu.Unlock()
	longest := max(h.longest, time.Since(h.lastEcho))
	h.longest = 0
	return longest
}
