// Command grpc-go prints the names of a fleet's nodes: grpc-go HOST:PORT FLEET_CA_FILE KEY_FILE CERT_FILE
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"log"
	"os"
	"time"

	pb "causeway/v1"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(must(os.ReadFile(os.Args[2])))
	identity := must(tls.LoadX509KeyPair(os.Args[4], os.Args[3]))
	secure := credentials.NewTLS(&tls.Config{RootCAs: roots, Certificates: []tls.Certificate{identity}})
	channel := must(grpc.NewClient(os.Args[1], grpc.WithTransportCredentials(secure), grpc.WithAuthority("node.causeway.internal")))
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	for _, summary := range must(pb.NewOperatorClient(channel).ListNodes(ctx, &pb.ListNodesRequest{})).Nodes {
		fmt.Println(summary.Node.Name)
	}
}
