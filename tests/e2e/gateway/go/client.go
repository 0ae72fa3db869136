// A client of GopherPipe's protocol that shows the text of an error, and works over any connection.

package main

import (
	"bytes"
	"encoding/binary"
	"encoding/gob"
	"errors"
	"fmt"
	"io"
	"net"
)

const (
	dataFrame  = 1
	errorFrame = 3
	unary      = 1
)

type Envelope struct {
	RPCType     byte
	ServiceName string
	MethodName  string
	CallID      uint64
	Body        []byte
}

// Client makes one call at a time.
type Client struct {
	Conn  net.Conn
	calls uint64
}

// Call decodes the answer into what `answer` points to. If `answer` is nil, Call drops the answer.
func (c *Client) Call(service, method string, argument, answer any) error {
	// Each stream of gob has an encoder of its own.
	var body, payload bytes.Buffer
	if err := gob.NewEncoder(&body).Encode(argument); err != nil {
		return err
	}
	c.calls++
	if err := gob.NewEncoder(&payload).Encode(Envelope{unary, service, method, c.calls, body.Bytes()}); err != nil {
		return err
	}
	header := binary.BigEndian.AppendUint32([]byte{dataFrame}, uint32(payload.Len()))
	if _, err := c.Conn.Write(append(header, payload.Bytes()...)); err != nil {
		return err
	}

	if _, err := io.ReadFull(c.Conn, header); err != nil {
		return err
	}
	payload.Reset()
	if _, err := io.CopyN(&payload, c.Conn, int64(binary.BigEndian.Uint32(header[1:]))); err != nil {
		return err
	}
	if header[0] == errorFrame {
		return errors.New(payload.String())
	}
	if header[0] != dataFrame {
		return errors.New("not sent: the node has closed the connection")
	}
	var reply Envelope
	if err := gob.NewDecoder(&payload).Decode(&reply); err != nil {
		return err
	}
	if reply.CallID != c.calls {
		return fmt.Errorf("the answer is for call %d, not for call %d", reply.CallID, c.calls)
	}
	return gob.NewDecoder(bytes.NewReader(reply.Body)).Decode(answer)
}
