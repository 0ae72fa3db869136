// Issues certificates with the libraries and the default leaf template of step and step-ca.
//
//	step SAN…
//
// Prints a new root as JSON, with a one-hour certificate and a key for each comma-separated list of names.
package main

import (
	"crypto"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"log"
	"os"
	"strings"
	"time"

	"go.step.sm/crypto/keyutil"
	"go.step.sm/crypto/minica"
	"go.step.sm/crypto/pemutil"
	"go.step.sm/crypto/x509util"
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func encode(value any) string {
	return string(pem.EncodeToMemory(must(pemutil.Serialize(value))))
}

func issue(ca *minica.CA, names []string) map[string]string {
	key := must(keyutil.GenerateDefaultKey()).(crypto.Signer)
	request := must(x509util.CreateCertificateRequest(names[0], names, key))
	hour := minica.WithModifyFunc(func(leaf *x509.Certificate) error {
		leaf.NotBefore, leaf.NotAfter = time.Now().Add(-time.Minute), time.Now().Add(time.Hour)
		return nil
	})
	leaf := must(ca.SignCSR(request, minica.WithTemplate(x509util.DefaultLeafTemplate), hour))
	return map[string]string{"pem": encode(leaf), "chain": encode(leaf) + encode(ca.Intermediate), "key": encode(key)}
}

func main() {
	ca := must(minica.New())
	issued := map[string]any{"root": map[string]string{"pem": encode(ca.Root)}}
	for _, names := range os.Args[1:] {
		issued[names] = issue(ca, strings.Split(names, ","))
	}
	if err := json.NewEncoder(os.Stdout).Encode(issued); err != nil {
		log.Fatal(err)
	}
}
