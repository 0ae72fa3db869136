// Is the service text.Text for as long as it runs.
package main

import (
	"encoding/json"
	"flag"
	"log"
	"strings"

	"example.com/qmesh-qtalk/qtalk"
)

func upper(arguments json.RawMessage) (any, error) {
	var text [1]string
	err := json.Unmarshal(arguments, &text)
	return strings.ToUpper(text[0]), err
}

func main() {
	address := flag.String("node", "127.0.0.1:7000", "the qtalk port of a node")
	flag.Parse()
	session, err := qtalk.Dial(*address, map[string]qtalk.Function{"upper": upper})
	if err != nil {
		log.Fatal(err)
	}
	methods := []any{map[string]any{"name": "upper", "params": []string{"text"}, "idempotent": true}}
	if err := session.Call("qmesh.Publish", nil, "text.Text", methods); err != nil {
		log.Fatal(err)
	}
	log.Print("text.Text is published")
	log.Fatal(session.Wait())
}
