// Calls echo.Echo.
package main

import (
	"flag"
	"fmt"
	"io"
	"log"

	"example.com/qmesh-qtalk/qtalk"
)

func main() {
	address := flag.String("node", "127.0.0.1:7000", "the qtalk port of a node")
	flag.Parse()
	session, err := qtalk.Dial(*address, nil)
	check(err)
	defer session.Close()

	var text string
	check(session.Call("echo.Echo.Say", &text, "hello"))
	fmt.Println(text)
	fmt.Println("error:", session.Call("echo.Echo.Fail", nil, "no pears"))

	stream, err := session.Stream("echo.Echo.Repeat")
	check(err)
	defer stream.Close()
	check(stream.Send("one", "two"))
	stream.CloseWrite()
	for err := stream.Receive(&text); err != io.EOF; err = stream.Receive(&text) {
		check(err)
		fmt.Println(text)
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
