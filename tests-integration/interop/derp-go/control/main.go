// control runs Tailscale's test control server: `control ADDRESS DIR`.
//
// It admits every client, lets any be a peer relay, and gives each the DERP map in DIR/HOSTNAME.json.
// It prints "ready", and ends with its standard input.
package main

import (
	"encoding/json"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"os"
	"path/filepath"

	"tailscale.com/tailcfg"
	"tailscale.com/tstest/integration/testcontrol"
	"tailscale.com/types/logger"
)

func main() {
	if len(os.Args) != 3 {
		log.Fatal("usage: control ADDRESS DIR")
	}
	listener, err := net.Listen("tcp", os.Args[1])
	if err != nil {
		log.Fatal(err)
	}
	server := &testcontrol.Server{Logf: logger.Discard, ExplicitBaseURL: "http://" + os.Args[1], PeerRelayGrants: true, AllOnline: true}
	server.ModifyFirstMapResponse = func(response *tailcfg.MapResponse, request *tailcfg.MapRequest) {
		text, err := os.ReadFile(filepath.Join(os.Args[2], filepath.Base(request.Hostinfo.Hostname)+".json"))
		if err == nil {
			err = json.Unmarshal(text, &response.DERPMap)
		}
		if err != nil {
			log.Fatal(err)
		}
	}
	go func() { log.Fatal(http.Serve(listener, server)) }()
	fmt.Println("ready")
	_, _ = io.Copy(io.Discard, os.Stdin)
}
