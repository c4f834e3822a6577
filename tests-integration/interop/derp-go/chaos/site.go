package main

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/json"
	"encoding/pem"
	"net"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"time"

	"golang.org/x/net/dns/dnsmessage"
	"tailscale.com/tailcfg"
	"tailscale.com/types/key"
)

const (
	// workDir is on a tmpfs that only this round sees.
	workDir = "/run/chaos"
	// Host numbers: the clients and the site's servers, and an address that nothing has.
	siteHost, vacantHost = 254, 200
	admissionPort        = 8080
	dnsTTLSeconds        = 5
	certificateLifetime  = 90 * 24 * time.Hour
)

func ipv4(host byte) netip.Addr { return netip.AddrFrom4([4]byte{198, 51, 100, host}) }
func ipv6(host byte) netip.Addr { return netip.AddrFrom16([16]byte{0x20, 0x01, 0x0d, 0xb8, 15: host}) }

// A site is what surrounds a fleet: a switch, DNS, a CA and an admission service.
type site struct {
	records  sync.Map // host numbers by fully qualified name
	admitted sync.Map // public keys
	ca       *certificate
}

func newSite() *site {
	if os.Getpid() != 1 {
		panic("-inside needs namespaces of its own")
	}
	resolver := must(filepath.EvalSymlinks("/etc/resolv.conf"))
	check(syscall.Mount("proc", "/proc", "proc", 0, ""))
	check(syscall.Mount("tmpfs", "/run", "tmpfs", 0, ""))
	check(syscall.Mount("tmpfs", "/dev/shm", "tmpfs", 0, ""))
	check(os.Mkdir(workDir, 0o700))
	if _, err := os.Stat(resolver); err != nil { // It was below /run.
		check(os.MkdirAll(filepath.Dir(resolver), 0o755))
		writeFile(resolver, "")
	}
	writeFile(workDir+"/resolv.conf", "nameserver "+ipv4(siteHost).String()+"\n")
	check(syscall.Mount(workDir+"/resolv.conf", resolver, "", syscall.MS_BIND, ""))

	run("ip link set lo up")
	run("ip link add switch address 02:00:00:00:00:fe up type bridge mcast_snooping 0")
	run("ip addr add %v/24 dev switch", ipv4(siteHost))
	run("ip addr add %v/64 dev switch nodad", ipv6(siteHost))

	s := &site{ca: newCA("Site CA")}
	writeFile(workDir+"/ca.pem", s.ca.pem())
	check(os.Setenv("SSL_CERT_FILE", workDir+"/ca.pem"))
	address := ipv4(siteHost).AsSlice()
	go s.serveDNS(must(net.ListenUDP("udp", &net.UDPAddr{IP: address, Port: 53})))
	go http.Serve(must(net.ListenTCP("tcp", &net.TCPAddr{IP: address, Port: admissionPort})), http.HandlerFunc(s.verify))
	return s
}

// newKey returns a key that the admission service allows.
func (s *site) newKey() key.NodePrivate {
	private := key.NewNode()
	s.admitted.Store(private.Public(), true)
	return private
}

func (s *site) verify(w http.ResponseWriter, r *http.Request) {
	var request tailcfg.DERPAdmitClientRequest
	if err := json.NewDecoder(r.Body).Decode(&request); err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	_, allow := s.admitted.Load(request.NodePublic)
	_ = json.NewEncoder(w).Encode(tailcfg.DERPAdmitClientResponse{Allow: allow})
}

// setRecord points a name at a host. Host 0 removes the name.
func (s *site) setRecord(name string, host byte) { s.records.Store(name+".", host) }

func (s *site) serveDNS(socket *net.UDPConn) {
	buffer := make([]byte, 1500)
	for {
		size, from, err := socket.ReadFrom(buffer)
		check(err)
		var m dnsmessage.Message
		if m.Unpack(buffer[:size]) != nil || len(m.Questions) != 1 {
			continue
		}
		question := m.Questions[0]
		m.Response, m.Authoritative, m.RecursionAvailable, m.Additionals = true, true, true, nil
		header := dnsmessage.ResourceHeader{Name: question.Name, Class: question.Class, TTL: dnsTTLSeconds}
		record, _ := s.records.Load(question.Name.String())
		switch host, _ := record.(byte); {
		case host == 0:
			m.RCode = dnsmessage.RCodeNameError
		case question.Type == dnsmessage.TypeA:
			m.Answers = []dnsmessage.Resource{{Header: header, Body: &dnsmessage.AResource{A: ipv4(host).As4()}}}
		case question.Type == dnsmessage.TypeAAAA:
			m.Answers = []dnsmessage.Resource{{Header: header, Body: &dnsmessage.AAAAResource{AAAA: ipv6(host).As16()}}}
		}
		_, _ = socket.WriteTo(must(m.Pack()), from)
	}
}

type certificate struct {
	*x509.Certificate
	key *ecdsa.PrivateKey
}

func newCA(name string) *certificate {
	template := x509.Certificate{Subject: pkix.Name{CommonName: name}, IsCA: true, KeyUsage: x509.KeyUsageCertSign}
	return sign(&template, nil, certificateLifetime)
}

// issue gives the node a new certificate.
func (c *certificate) issue(n *node, lifetime time.Duration) {
	leaf := sign(&x509.Certificate{Subject: pkix.Name{CommonName: n.name}, DNSNames: []string{n.hostName()}}, c, lifetime)
	writeFile(n.path("tls.key"), string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: must(x509.MarshalPKCS8PrivateKey(leaf.key))})))
	writeFile(n.path("tls.crt"), leaf.pem())
}

// sign creates a certificate, which is self-signed if issuer is nil.
func sign(template *x509.Certificate, issuer *certificate, lifetime time.Duration) *certificate {
	template.NotBefore, template.NotAfter = time.Now().Add(-24*time.Hour), time.Now().Add(lifetime)
	template.BasicConstraintsValid = true
	private := must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))
	if issuer == nil {
		issuer = &certificate{template, private}
	}
	der := must(x509.CreateCertificate(rand.Reader, template, issuer.Certificate, private.Public(), issuer.key))
	return &certificate{must(x509.ParseCertificate(der)), private}
}

func (c *certificate) pem() string {
	return string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: c.Raw}))
}
