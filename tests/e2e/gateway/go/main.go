// Calls tests.Mirror of qmesh-interop with Go's own encoding/gob, and checks the answers.
//
//	main ADDRESS CALLER [SERVER AUTHORITY CERTIFICATE KEY]
//
// CALLER is the name that the node has to give this program. With the further arguments, the program speaks TLS:
// SERVER is a host name or the URI of a node, and the others are PEM files. tests/e2e/gateway/test_gopherpipe.py runs it.
package main

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"log"
	"net"
	"os"
	"reflect"
	"strings"
	"time"
)

const mirror = "tests.Mirror"

var (
	client           Client
	checks, failures int
)

func main() {
	client.Conn = dial(os.Args[1], os.Args[3:])
	must(client.Conn.SetDeadline(time.Now().Add(2 * time.Minute)))
	waitForTheMesh()
	for _, service := range []string{mirror, "Mirror", "MirrorService"} {
		answers(service, "WhoAmI", struct{}{}, os.Args[2])
	}
	scalars()
	collections()
	structs()
	parameters()
	options()
	enums()
	anyJSON()
	protobuf()
	refusals()
	randomValues()
	fmt.Printf("%d checks, %d failures\n", checks, failures)
	if failures > 0 {
		os.Exit(1)
	}
}

// waitForTheMesh returns when the gateway knows which services exist. Until then, it answers that a service may still come.
func waitForTheMesh() {
	for {
		err := client.Call("Nobody", "Text", "", nil)
		if err == nil || !strings.Contains(err.Error(), "does not know Nobody yet") {
			return
		}
		time.Sleep(50 * time.Millisecond)
	}
}

func dial(address string, secure []string) net.Conn {
	if len(secure) == 0 {
		conn, err := net.Dial("tcp", address)
		must(err)
		return conn
	}
	server := secure[0]
	authority, err := os.ReadFile(secure[1])
	must(err)
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(authority)
	own, err := tls.LoadX509KeyPair(secure[2], secure[3])
	must(err)
	config := &tls.Config{RootCAs: roots, ServerName: server, Certificates: []tls.Certificate{own}}
	if strings.HasPrefix(server, "spiffe://") {
		// A node's certificate has no host name, so verifyNode takes the place of Go's own check.
		config.ServerName, config.InsecureSkipVerify, config.VerifyConnection = "", true, verifyNode(roots, server)
	}
	conn, err := tls.Dial("tcp", address, config)
	must(err)
	return conn
}

// verifyNode takes only a certificate that has this URI, and a chain to one of the roots.
func verifyNode(roots *x509.CertPool, uri string) func(tls.ConnectionState) error {
	return func(state tls.ConnectionState) error {
		leaf, between := state.PeerCertificates[0], x509.NewCertPool()
		for _, certificate := range state.PeerCertificates[1:] {
			between.AddCert(certificate)
		}
		if len(leaf.URIs) != 1 || leaf.URIs[0].String() != uri {
			return fmt.Errorf("the server is %v, not %s", leaf.URIs, uri)
		}
		_, err := leaf.Verify(x509.VerifyOptions{Roots: roots, Intermediates: between})
		return err
	}
}

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func check(holds bool, format string, values ...any) {
	checks++
	if !holds {
		failures++
		log.Printf("%.1500s", fmt.Sprintf(format, values...))
	}
}

// answers decodes the answer into the type of `expected`, and compares the two.
func answers(service, method string, argument, expected any) {
	found := reflect.New(reflect.TypeOf(expected))
	err := client.Call(service, method, argument, found.Interface())
	check(err == nil && reflect.DeepEqual(found.Elem().Interface(), expected),
		"%s: error %v\n  sent     %.400s\n  found    %.400s\n  expected %.400s",
		method, err, show(argument), show(found.Elem().Interface()), show(expected))
}

// returns checks that each value comes back as it was sent.
func returns(method string, values ...any) {
	for _, value := range values {
		answers(mirror, method, value, value)
	}
}

func fails(service, method string, argument any, sentence string) {
	err := client.Call(service, method, argument, nil)
	check(err != nil && strings.Contains(err.Error(), sentence), "%s: found the error %v, expected %q", method, err, sentence)
}

func show(value any) string {
	return fmt.Sprintf("%#v", value)
}

func pointer[T any](value T) *T {
	return &value
}
