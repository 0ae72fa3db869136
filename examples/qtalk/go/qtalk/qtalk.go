// Package qtalk is a small qtalk peer. It calls and answers in JSON, over TCP.
package qtalk

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
)

const (
	frameBytesMax = 1 << 24
	failureMark   = 0x1c // Begins the last frame of a stream that failed.
)

// A Function answers a call. Its arguments are a JSON array.
type Function func(arguments json.RawMessage) (any, error)

type callHeader struct{ Selector string }

type responseHeader struct {
	Error    *string
	Continue bool
}

// Call calls a method, and decodes its answer into result, which may be nil.
func (s *Session) Call(selector string, result any, arguments ...any) error {
	c, err := s.start(selector, arguments, false)
	if err != nil {
		return err
	}
	defer c.Close()
	return expected(c.Receive(result))
}

// Stream calls a method that has a stream. The caller closes the channel.
func (s *Session) Stream(selector string, arguments ...any) (*Channel, error) {
	c, err := s.start(selector, arguments, true)
	if err != nil {
		return nil, err
	}
	if err := expected(c.Receive(nil)); err != nil {
		c.Close()
		return nil, err
	}
	return c, nil
}

func (s *Session) start(selector string, arguments []any, isStream bool) (*Channel, error) {
	c, err := s.open()
	if err != nil {
		return nil, err
	}
	var header responseHeader
	err = c.Send(callHeader{selector}, append([]any{}, arguments...))
	// A peer that refuses a call may close before all is sent. Its answer says why.
	if err == nil || errors.Is(err, io.ErrClosedPipe) {
		err = expected(c.Receive(&header))
	}
	if err == nil && header.Error != nil {
		err = errors.New(*header.Error)
	} else if err == nil && header.Continue != isStream {
		err = fmt.Errorf("%s: use Stream for a method with a stream, and Call for any other", selector)
	}
	if err != nil {
		c.Close()
		return nil, err
	}
	return c, nil
}

func (s *Session) answer(c *Channel) {
	defer c.Close()
	var header callHeader
	var arguments json.RawMessage
	if c.Receive(&header) != nil || c.Receive(&arguments) != nil {
		return // The caller has left.
	}
	var result any
	err := fmt.Errorf("not found: %s", header.Selector)
	if function := s.functions[header.Selector]; function != nil {
		result, err = function(arguments)
	}
	var encoded json.RawMessage
	if err == nil {
		encoded, err = json.Marshal(result)
	}
	var response responseHeader
	if err != nil {
		text := err.Error()
		response.Error = &text
	}
	_ = c.Send(response, encoded) // This fails only if the caller has left.
}

// Send sends each value as a frame.
func (c *Channel) Send(values ...any) error {
	for _, value := range values {
		body, err := json.Marshal(value)
		if err == nil {
			err = c.write(append(binary.BigEndian.AppendUint32(nil, uint32(len(body))), body...))
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// Receive decodes the next frame into value, which may be nil. It returns io.EOF at the end of a stream.
func (c *Channel) Receive(value any) error {
	prefix, err := c.read(4)
	if err != nil {
		return err
	}
	length := binary.BigEndian.Uint32(prefix)
	if length > frameBytesMax {
		return fmt.Errorf("a frame of %d bytes is too large", length)
	}
	body, err := c.read(int(length))
	switch {
	case err != nil:
		return expected(err)
	case length > 0 && body[0] == failureMark:
		return errors.New(string(body[1:]))
	case value == nil:
		return nil
	}
	return json.Unmarshal(body, value)
}

// expected makes an error of an end that comes too early.
func expected(err error) error {
	if err == io.EOF {
		return io.ErrUnexpectedEOF
	}
	return err
}
