// Sessions and channels: qtalk's qmux over TCP.

package qtalk

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
)

// The types of messages in qtalk's qmux.
const (
	open = 100 + iota
	confirmation
	refusal
	adjust
	data
	eof
	closing
)

// How many 32-bit numbers follow the type.
var numbersOf = map[byte]int{open: 3, confirmation: 4, refusal: 1, adjust: 2, data: 2, eof: 1, closing: 1}

// The window of a channel, and also the largest DATA message that this peer takes.
const window = 1 << 20

// A Session is a connection to a peer. Many goroutines may use it at once.
type Session struct {
	conn      net.Conn
	functions map[string]Function

	mutex    sync.Mutex // Guards the fields below, and those of all channels.
	changed  *sync.Cond
	channels map[uint32]*Channel
	nextID   uint32
	outbox   [][]byte
	failure  error
}

// A Channel carries one call. One goroutine may send while another receives.
type Channel struct {
	session                    *Session
	remoteID                   uint32
	sendWindow, sendPacket     uint32
	received                   []byte
	owed                       uint32 // Bytes that have arrived, and are not yet added to the peer's window again.
	confirmed, sentEOF, gotEOF bool
	closed                     bool
}

// Dial connects to HOST:PORT. The peer may call the functions by their selectors.
func Dial(address string, functions map[string]Function) (*Session, error) {
	conn, err := net.Dial("tcp", address)
	if err != nil {
		return nil, err
	}
	s := &Session{conn: conn, functions: functions, channels: map[uint32]*Channel{}}
	s.changed = sync.NewCond(&s.mutex)
	go func() { s.end(s.readAll()) }()
	go func() { s.end(s.writeAll()) }()
	return s, nil
}

// Wait returns the reason when the session has ended.
func (s *Session) Wait() error {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	return s.until(func() bool { return false })
}

// Close ends the session and its calls.
func (s *Session) Close() { s.end(net.ErrClosed) }

// CloseWrite tells the peer that no more frames follow.
func (c *Channel) CloseWrite() {
	c.session.mutex.Lock()
	defer c.session.mutex.Unlock()
	c.sendEOF()
}

// Close ends the call, and cancels it if it still runs.
func (c *Channel) Close() {
	c.session.mutex.Lock()
	defer c.session.mutex.Unlock()
	c.sendEOF()
	c.send(closing, nil)
	c.closed = true
}

func (c *Channel) write(bytes []byte) error {
	c.session.mutex.Lock()
	defer c.session.mutex.Unlock()
	for len(bytes) > 0 {
		if err := c.session.until(func() bool { return c.sendWindow > 0 || c.closed }); err != nil {
			return err
		}
		if c.sentEOF || c.closed {
			return io.ErrClosedPipe
		}
		length := min(uint32(len(bytes)), min(c.sendWindow, c.sendPacket))
		c.send(data, bytes[:length], length)
		c.sendWindow -= length
		bytes = bytes[length:]
	}
	return nil
}

func (c *Channel) read(length int) ([]byte, error) {
	c.session.mutex.Lock()
	defer c.session.mutex.Unlock()
	for len(c.received) < length {
		if (c.gotEOF || c.closed) && len(c.received) > 0 {
			return nil, io.ErrUnexpectedEOF
		} else if c.gotEOF || c.closed {
			return nil, io.EOF
		}
		if c.owed > 0 {
			c.send(adjust, nil, c.owed)
			c.owed = 0
		}
		if err := c.session.until(func() bool { return c.owed > 0 || c.gotEOF || c.closed }); err != nil {
			return nil, err
		}
	}
	bytes := c.received[:length]
	c.received = c.received[length:]
	return bytes, nil
}

func (s *Session) open() (*Channel, error) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	id, c := s.newChannel()
	s.send(open, nil, id, window, window)
	if err := s.until(func() bool { return c.confirmed || c.closed }); err != nil {
		return nil, err
	}
	if !c.confirmed {
		return nil, errors.New("the peer refused the channel")
	}
	return c, nil
}

func (s *Session) readAll() error {
	reader := bufio.NewReader(s.conn)
	for {
		kind, err := reader.ReadByte()
		if err != nil {
			return err
		}
		if numbersOf[kind] == 0 {
			return fmt.Errorf("the byte %d begins no qmux message", kind)
		}
		numbers := make([]uint32, numbersOf[kind])
		if err := binary.Read(reader, binary.BigEndian, numbers); err != nil {
			return err
		}
		var payload []byte
		if kind == data {
			if numbers[1] > window {
				return errors.New("the peer sent too large a message")
			}
			payload = make([]byte, numbers[1])
			if _, err := io.ReadFull(reader, payload); err != nil {
				return err
			}
		}
		s.receive(kind, numbers, payload)
	}
}

func (s *Session) receive(kind byte, numbers []uint32, payload []byte) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	defer s.changed.Broadcast()
	switch c := s.channels[numbers[0]]; {
	case kind == open:
		id, c := s.newChannel()
		c.confirmed, c.remoteID, c.sendWindow, c.sendPacket = true, numbers[0], numbers[1], numbers[2]
		c.send(confirmation, nil, id, window, window)
		go s.answer(c)
	case c == nil: // Some peers still write after they have closed.
	case kind == confirmation:
		c.confirmed, c.remoteID, c.sendWindow, c.sendPacket = true, numbers[1], numbers[2], numbers[3]
	case kind == adjust:
		c.sendWindow += numbers[1]
	case kind == data:
		c.received = append(c.received, payload...)
		c.owed += numbers[1]
	case kind == eof:
		c.gotEOF = true
	case kind == closing || kind == refusal:
		c.send(closing, nil)
		c.closed = true
		delete(s.channels, numbers[0])
	}
}

func (s *Session) writeAll() error {
	for {
		s.mutex.Lock()
		err := s.until(func() bool { return len(s.outbox) > 0 })
		messages := net.Buffers(s.outbox)
		s.outbox = nil
		s.mutex.Unlock()
		if err == nil {
			_, err = messages.WriteTo(s.conn)
		}
		if err != nil {
			return err
		}
	}
}

func (s *Session) end(reason error) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	if s.failure == nil {
		s.failure = fmt.Errorf("the session has ended: %v", reason)
		s.conn.Close()
		s.changed.Broadcast()
	}
}

// The callers of the functions below hold the mutex.

func (s *Session) until(holds func() bool) error {
	for !holds() {
		if s.failure != nil {
			return s.failure
		}
		s.changed.Wait()
	}
	return nil
}

func (s *Session) newChannel() (uint32, *Channel) {
	s.nextID++
	s.channels[s.nextID] = &Channel{session: s}
	return s.nextID, s.channels[s.nextID]
}

func (c *Channel) sendEOF() {
	if !c.sentEOF {
		c.send(eof, nil)
		c.sentEOF = true
	}
}

func (c *Channel) send(kind byte, payload []byte, numbers ...uint32) {
	if c.confirmed && !c.closed {
		c.session.send(kind, payload, append([]uint32{c.remoteID}, numbers...)...)
	}
}

func (s *Session) send(kind byte, payload []byte, numbers ...uint32) {
	message := []byte{kind}
	for _, number := range numbers {
		message = binary.BigEndian.AppendUint32(message, number)
	}
	s.outbox = append(s.outbox, append(message, payload...))
	s.changed.Broadcast()
}

func min(a, b uint32) uint32 {
	if a < b {
		return a
	}
	return b
}
