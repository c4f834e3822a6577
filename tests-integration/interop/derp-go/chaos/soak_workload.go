package main

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	mathrand "math/rand/v2"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"sync"
	"sync/atomic"
	"time"

	"tailscale.com/derp"
	"tailscale.com/types/key"
)

const (
	activityTimeout = 30 * time.Second
	visitInterval   = 10 * time.Second
	streamSize      = 64 << 10
)

// An activity is something that each of its workers repeats throughout a soak.
type activity struct {
	name     string
	workers  int
	interval time.Duration
	attempt  func(context.Context) error

	succeeded, failed atomic.Int64
}

func (a *activity) String() string {
	return fmt.Sprintf("%d/%d %s", a.succeeded.Load(), a.succeeded.Load()+a.failed.Load(), a.name)
}

func (a *activity) start(ctx context.Context, running *sync.WaitGroup) {
	once := func() {
		limited, cancel := context.WithTimeout(ctx, activityTimeout)
		defer cancel()
		if err := a.attempt(limited); err == nil {
			a.succeeded.Add(1)
		} else if ctx.Err() == nil {
			a.failed.Add(1)
			noteChange(a.name, err)
		}
	}
	for range a.workers {
		running.Go(func() { repeat(ctx, a.interval, once) })
	}
}

func oneOf[T any](values []T) T { return values[mathrand.N(len(values))] }

// visits are clients with new keys. Each exchanges a packet with a permanent client of any node, and leaves within seconds.
func (s *soak) visits(ctx context.Context) []*activity {
	residents := s.startResidents(ctx)
	visit := func(ctx context.Context) error { return s.visit(ctx, oneOf(s.nodes), oneOf(residents)) }
	return []*activity{{name: "visits", workers: 60, interval: visitInterval, attempt: visit}}
}

// startResidents connects a permanent client, which echoes packets, to each node.
func (s *soak) startResidents(ctx context.Context) (residents []key.NodePublic) {
	for _, n := range s.nodes {
		private := s.site.newKey()
		residents = append(residents, private.Public())
		go repeat(ctx, time.Second, func() { s.echoPackets(ctx, n, private) })
	}
	return residents
}

// echoPackets serves one connection until it fails.
func (s *soak) echoPackets(ctx context.Context, n *node, private key.NodePrivate) {
	client := s.clients.newClient(service{kind: delivery, node: n}, private)
	defer client.Close()
	defer context.AfterFunc(ctx, func() { client.Close() })()
	for {
		message, err := client.Recv()
		switch message := message.(type) {
		case derp.PingMessage:
			err = client.SendPong(message)
		case derp.ReceivedPacket:
			err = client.Send(message.Source, message.Data)
		}
		if err != nil {
			return
		}
	}
}

// visit disconnects when its context ends.
func (s *soak) visit(ctx context.Context, n *node, resident key.NodePublic) error {
	private := s.site.newKey()
	client := s.clients.newClient(service{kind: newLogin, node: n}, private)
	client.NotePreferred(true)
	context.AfterFunc(ctx, func() { client.Close() })
	packet := numbered(private.Public(), resident, 0)
	for {
		message, err := client.Recv()
		switch message := message.(type) {
		case derp.ServerInfoMessage:
			err = client.Send(resident, packet)
		case derp.ReceivedPacket:
			if !bytes.Equal(message.Data, packet) {
				violate(integrity, "a client of %v received a changed or misdelivered packet", n)
			}
			time.Sleep(mathrand.N(visitInterval / 2))
			return nil
		}
		if err != nil {
			return err
		}
	}
}

// tunnels reach an exposed echo service, as streams of one permanent `connect`, and each with a `connect` of its own.
func (s *soak) tunnels() []*activity {
	n, echo := s.nodes[0], must(net.Listen("tcp", "127.0.0.1:0"))
	go func() {
		for {
			connection := must(echo.Accept())
			go func() {
				defer connection.Close()
				_, _ = io.Copy(connection, connection)
			}()
		}
	}()
	must(n.cli("--timeout 60s tunnel enable"))
	must(n.cli("--timeout 60s login %s", must(n.cli("--timeout 60s tunnel invite soak"))))
	address := s.startCLI(n, "expose", echo.Addr().String(), `(cw1:\S+)`)[1]
	listener := s.startCLI(n, "connect", address+" --listen 127.0.0.1:0", `listening on (\S+)`)[1]

	stream := func(ctx context.Context, sent []byte) ([]byte, error) {
		connection, err := net.DialTimeout("tcp", listener, activityTimeout)
		if err != nil {
			return nil, err
		}
		context.AfterFunc(ctx, func() { connection.Close() })
		go func() {
			_, _ = connection.Write(sent)
			_ = connection.(*net.TCPConn).CloseWrite()
		}()
		return io.ReadAll(connection)
	}
	session := func(ctx context.Context, sent []byte) ([]byte, error) {
		cmd := n.command(ctx, "connect %s", address)
		cmd.Stdin = bytes.NewReader(sent)
		return cmd.Output()
	}
	return []*activity{
		{name: "tunnel streams", workers: 10, interval: 10 * time.Second, attempt: expectEcho(stream)},
		{name: "tunnel sessions", workers: 4, interval: 20 * time.Second, attempt: expectEcho(session)},
	}
}

func expectEcho(exchange func(context.Context, []byte) ([]byte, error)) func(context.Context) error {
	return func(ctx context.Context) error {
		sent := make([]byte, streamSize)
		must(rand.Read(sent))
		received, err := exchange(ctx, sent)
		if err == nil && !bytes.Equal(received, sent) {
			violate(integrity, "a tunnel closed normally with changed data (%d of %d bytes)", len(received), len(sent))
		}
		return err
	}
}

// consoleViews are the requests of the console's views, each with a text that its answer has during a soak.
var consoleViews = []struct{ query, expected string }{
	{"fleet?history=true", `"n3"`},
	{"derpmap", "relay.test"},
	{"clients?limit=50", "nodekey:"},
	{"refusals?limit=50", "nodekey:"},
	{"events?limit=2000", "tunnel"},
	{"usage?by=network&days=30&offset=0&limit=50", `"network"`},
	{"budgets", "used_bytes"},
}

// operations are policy changes, and the requests of a console whose user moves from view to view.
func (s *soak) operations() []*activity {
	url := s.startCLI(s.nodes[1], "ui", "", `(http://\S+)#token=(\w+)`)
	get := func(ctx context.Context, query, expected string) error {
		request := must(http.NewRequestWithContext(ctx, http.MethodGet, url[1]+"api/"+query, nil))
		request.Header.Set("Authorization", "Bearer "+url[2])
		response, err := http.DefaultClient.Do(request)
		if err != nil {
			return err
		}
		defer response.Body.Close()
		body, err := io.ReadAll(response.Body)
		if err == nil && (response.StatusCode != http.StatusOK || !json.Valid(body) || !bytes.Contains(body, []byte(expected))) {
			err = fmt.Errorf("%s: expected %s, got %s: %.200s", query, expected, response.Status, body)
		}
		return err
	}
	polls := 0
	poll := func(ctx context.Context) error {
		view := consoleViews[polls%len(consoleViews)]
		polls++
		return errors.Join(get(ctx, "fleet", `"n3"`), get(ctx, view.query, view.expected))
	}
	changePolicy := func(context.Context) error {
		inForce, err := s.revokeKey(oneOf(s.nodes))
		if err == nil && len(inForce) != len(s.nodes) {
			err = fmt.Errorf("in force only on %v", inForce)
		}
		return err
	}
	return []*activity{
		{name: "policy changes", workers: 1, interval: 20 * time.Second, attempt: changePolicy},
		{name: "console polls", workers: 1, interval: 2 * time.Second, attempt: poll},
	}
}

// startCLI starts a command that runs, and is sampled, until the end. It waits for a line that ends in the pattern, and returns the submatches.
func (s *soak) startCLI(n *node, name, args, pattern string) (match []string) {
	log := must(os.Create(filepath.Join(*outDir, name+".log")))
	defer log.Close()
	cmd := n.command(context.Background(), "--timeout 30s %s %s", name, args)
	cmd.Stdout, cmd.Stderr = log, log
	check(cmd.Start())
	s.subjects = append(s.subjects, &subject{name: name, pid: cmd.Process.Pid})
	if !eventually(startTimeout, func() bool {
		match = regexp.MustCompile(pattern + `\n`).FindStringSubmatch(string(must(os.ReadFile(log.Name()))))
		return match != nil
	}) {
		panic(fmt.Sprintf("causeway %s did not start: see %s", name, log.Name()))
	}
	return match
}
