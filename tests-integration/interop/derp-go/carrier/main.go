// carrier joins a TUN device to a peer's through a DERP server, with the queues that a stock client has on this way: packets of the kernel
// wait in 32 places for the connection, where the oldest goes first (wgengine/magicsock, derpWriteQueueDepth), and what the server sends is
// written to the device one by one. Each packet has the length and the first bytes of a WireGuard message and is not encrypted.
//
// It prints its key, reads that of its peer, and prints "up" when it is connected and the device is there. A line says that the device is set up:
// until then it cannot be read. It ends with its standard input.
package main

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"flag"
	"fmt"
	"io"
	"log"
	"net"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/tailscale/wireguard-go/tun"
	"tailscale.com/derp"
	"tailscale.com/derp/derphttp"
	"tailscale.com/net/netmon"
	"tailscale.com/tailcfg"
	"tailscale.com/types/key"
	"tailscale.com/types/logger"
)

const (
	// mtu is that of stock clients.
	mtu = 1280
	// queueDepth is derpWriteQueueDepth of stock clients.
	queueDepth = 32
	// A WireGuard data message: type, receiver and counter before the packet, the tag behind it.
	headerLen, tagLen = 16, 16
	// room before a packet for what the device's driver puts there.
	room = 16
	// connectTimeout bounds the login.
	connectTimeout = 20 * time.Second
)

var (
	device = flag.String("tun", "inner", "name of the device to make")
	server = flag.String("server", "", "address and port of the DERP server")
	name   = flag.String("name", "", "name in its certificate")
	caFile = flag.String("ca", "", "PEM file that verifies it")
)

func main() {
	flag.Parse()
	if err := run(); err != nil {
		log.Fatal(err)
	}
}

func run() error {
	private := key.NewNode()
	client, err := newClient(private)
	if err != nil {
		return err
	}
	public, err := private.Public().MarshalText()
	if err != nil {
		return err
	}
	fmt.Printf("%s\n", public)
	input := bufio.NewReader(os.Stdin)
	line, err := input.ReadString('\n')
	if err != nil {
		return fmt.Errorf("the peer's key: %w", err)
	}
	var peer key.NodePublic
	if err := peer.UnmarshalText([]byte(strings.TrimSpace(line))); err != nil {
		return err
	}
	inner, err := tun.CreateTUN(*device, mtu)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.Background(), connectTimeout)
	defer cancel()
	if err := client.Connect(ctx); err != nil {
		return err
	}
	fmt.Println("up")
	if _, err := input.ReadString('\n'); err != nil {
		return err
	}
	failed := make(chan error, 3)
	go func() { failed <- send(inner, client, peer) }()
	go func() { failed <- receive(inner, client) }()
	go func() {
		_, err := io.Copy(io.Discard, input)
		failed <- err
	}()
	return <-failed
}

func newClient(private key.NodePrivate) (*derphttp.Client, error) {
	pem, err := os.ReadFile(*caFile)
	if err != nil {
		return nil, err
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(pem) {
		return nil, fmt.Errorf("%s: no certificate", *caFile)
	}
	host, portText, err := net.SplitHostPort(*server)
	if err != nil {
		return nil, err
	}
	port, err := strconv.Atoi(portText)
	if err != nil {
		return nil, err
	}
	node := &tailcfg.DERPNode{Name: "1", RegionID: 1, HostName: *name, IPv4: host, IPv6: "none", DERPPort: port}
	region := &tailcfg.DERPRegion{RegionID: 1, RegionCode: "one", Nodes: []*tailcfg.DERPNode{node}}
	client := derphttp.NewRegionClient(private, logger.Discard, netmon.NewStatic(), func() *tailcfg.DERPRegion { return region })
	client.TLSConfig = &tls.Config{RootCAs: roots}
	client.SetCanAckPings(true)
	return client, nil
}

// send carries what the kernel sends.
func send(inner tun.Device, client *derphttp.Client, peer key.NodePublic) error {
	queue := make(chan []byte, queueDepth)
	go func() {
		for message := range queue {
			if err := client.Send(peer, message); err != nil {
				log.Printf("send: %v", err)
			}
		}
	}()
	batch := inner.BatchSize()
	packets, sizes := make([][]byte, batch), make([]int, batch)
	for i := range packets {
		packets[i] = make([]byte, room+1<<16)
	}
	for {
		count, err := inner.Read(packets, sizes, room)
		if err != nil {
			return err
		}
		for i := range count {
			message := make([]byte, headerLen+sizes[i]+tagLen)
			message[0] = 4
			copy(message[headerLen:], packets[i][room:room+sizes[i]])
			push(queue, message)
		}
	}
}

// push puts a message into the queue in place of the oldest if it is full, as stock clients do.
func push(queue chan []byte, message []byte) {
	for range 3 {
		select {
		case queue <- message:
			return
		default:
			select {
			case <-queue:
			default:
			}
		}
	}
}

// receive hands the kernel what the server sends.
func receive(inner tun.Device, client *derphttp.Client) error {
	buffer := make([]byte, room+1<<16)
	for {
		message, err := client.Recv()
		if err != nil {
			return err
		}
		packet, ok := message.(derp.ReceivedPacket)
		if !ok || len(packet.Data) <= headerLen+tagLen {
			continue
		}
		length := copy(buffer[room:], packet.Data[headerLen:len(packet.Data)-tagLen])
		if _, err := inner.Write([][]byte{buffer[:room+length]}, room); err != nil {
			return err
		}
	}
}
