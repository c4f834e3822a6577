package main

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"slices"
	"sync"
	"time"

	"tailscale.com/derp"
	"tailscale.com/derp/derphttp"
	"tailscale.com/types/key"
)

// A client reconnects when its packets to itself have not arrived for this long.
const silenceTimeout = 10 * time.Second

// traffic is one connected client per node. Each sends numbered packets to all, itself included.
type traffic struct {
	clients *clients
	keys    map[*node]key.NodePrivate
	public  map[*node]key.NodePublic

	mu        sync.Mutex
	connected map[*node]*derphttp.Client
	packets   []packet // by number
}

type packet struct {
	path    service
	sent    time.Time
	arrived bool
}

func numbered(from, to key.NodePublic, number uint64) []byte {
	digest := sha256.Sum256(fmt.Append(nil, from, to, number))
	return append(binary.BigEndian.AppendUint64(nil, number), bytes.Repeat(digest[:], packetSize/len(digest)+1)...)[:packetSize]
}

func (c *clients) startTraffic(ctx context.Context, nodes []*node, interval time.Duration) *traffic {
	t := &traffic{clients: c, keys: map[*node]key.NodePrivate{}, public: map[*node]key.NodePublic{}, connected: map[*node]*derphttp.Client{}}
	for _, n := range nodes {
		t.keys[n] = c.site.newKey()
		t.public[n] = t.keys[n].Public()
	}
	for _, n := range nodes {
		go repeat(ctx, time.Second, func() { t.receive(ctx, n) })
		go repeat(ctx, interval, func() {
			for _, to := range nodes {
				t.send(n, to)
			}
		})
	}
	return t
}

// send counts a packet as sent even if the client is disconnected.
func (t *traffic) send(from, to *node) {
	t.mu.Lock()
	client, number := t.connected[from], uint64(len(t.packets))
	t.packets = append(t.packets, packet{path: service{delivery, from, to}, sent: time.Now()})
	t.mu.Unlock()
	if client != nil {
		_ = client.Send(t.public[to], numbered(t.public[from], t.public[to], number))
	}
}

// receive serves one connection until it fails.
func (t *traffic) receive(ctx context.Context, n *node) {
	client := t.clients.newClient(service{kind: delivery, node: n}, t.keys[n])
	client.NotePreferred(true)
	disconnect := func() { client.Close() }
	defer disconnect()
	defer context.AfterFunc(ctx, disconnect)()
	silence := time.AfterFunc(silenceTimeout, disconnect)
	defer silence.Stop()
	for {
		message, err := client.Recv()
		if err != nil {
			return
		}
		t.mu.Lock()
		switch message := message.(type) {
		case derp.ServerInfoMessage:
			t.connected[n] = client
		case derp.PingMessage:
			go client.SendPong(message)
		case derp.ReceivedPacket:
			if message.Source == t.public[n] {
				silence.Reset(silenceTimeout)
			}
			t.accept(n, message)
		}
		t.mu.Unlock()
	}
}

func (t *traffic) accept(n *node, message derp.ReceivedPacket) {
	var number uint64
	if len(message.Data) == packetSize {
		number = binary.BigEndian.Uint64(message.Data)
	}
	if !bytes.Equal(message.Data, numbered(message.Source, t.public[n], number)) {
		violate(integrity, "the client of %v received a changed or misdelivered packet", n)
		return
	}
	p := &t.packets[number]
	if p.arrived {
		violate(integrity, "%v: packet %d arrived twice", p.path, number)
	}
	p.arrived = true
	t.clients.record(p.path, p.sent, nil)
}

func (t *traffic) hasDelivered(path service) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.ContainsFunc(t.packets, func(p packet) bool { return p.path == path && p.arrived })
}

// missing counts, by path, the packets of a period that have not arrived.
func (t *traffic) missing(from, until time.Time) map[service]int {
	t.mu.Lock()
	defer t.mu.Unlock()
	counts := map[service]int{}
	for _, p := range t.packets {
		if !p.arrived && p.sent.After(from) && p.sent.Before(until) {
			counts[p.path]++
		}
	}
	return counts
}
