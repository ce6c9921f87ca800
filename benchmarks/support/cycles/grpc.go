package main

import (
	"bufio"
	"encoding/binary"
	"fmt"
	"io"
	"net"
)

// HTTP/2 frame types (RFC 9113), and a flag that means END_STREAM on data frames and ACK on
// settings frames.
const (
	frameData, frameHeaders, frameReset, frameSettings = 0, 1, 3, 4
	framePing, frameGoAway, frameWindow                = 6, 7, 8
	flagEndStream, flagAck, flagEndHeaders             = 1, 1, 4
	windowBytes                                        = 32_768
)

// grpc is a minimal gRPC client for etcd. It makes sequential calls over one connection.
type grpc struct {
	connection net.Conn
	answers    *bufio.Reader
	place      Place
	stream     uint32
	received   uint32
}

func dialGRPC(place Place) (*grpc, error) {
	connection, err := place.connect("h2")
	if err != nil {
		return nil, err
	}
	hello := append([]byte("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"), frame(frameSettings, 0, 0, nil)...)
	_, err = connection.Write(hello)
	return &grpc{connection, bufio.NewReader(connection), place, 1, 0}, err
}

// call sends a protobuf-encoded request and returns the encoded response.
func (g *grpc) call(path string, message []byte) ([]byte, error) {
	stream := g.stream
	g.stream += 2
	body := append(append([]byte{0}, int32s(int32(len(message)))...), message...)
	request := frame(frameHeaders, flagEndHeaders, stream, g.head(path))
	request = append(request, frame(frameData, flagEndStream, stream, body)...)
	if _, err := g.connection.Write(request); err != nil {
		return nil, err
	}
	var answer []byte
	for {
		kind, flags, body, err := g.receive()
		if err != nil {
			return nil, err
		}
		switch {
		case kind == frameData:
			answer = append(answer, body...)
		case kind == frameReset || kind == frameGoAway:
			return nil, fmt.Errorf("etcd ended the call: %q", body)
		case kind == frameHeaders && flags&flagEndStream != 0:
			if len(answer) < 5 {
				return nil, fmt.Errorf("etcd refused the call: %q", body)
			}
			return answer[5:], nil
		}
	}
}

// head encodes the request headers without using the HPACK dynamic table.
func (g *grpc) head(path string) []byte {
	head := []byte{0x83, 0x86} // :method POST, :scheme http
	if g.place.TLS != nil {
		head[1] = 0x87 // :scheme https
	}
	head = append(append(head, 0x04, byte(len(path))), path...)
	head = append(append(head, 0x01, byte(len(g.place.Address))), g.place.Address...)
	if token := g.place.Token; token != "" {
		head = append(append(append(head, "\x00\x05token"...), byte(len(token))), token...)
	}
	head = append(head, "\x0f\x10\x10application/grpc"...) // content-type
	return append(head, "\x00\x02te\x08trailers"...)
}

// receive reads one frame and sends any acknowledgment that the protocol requires.
func (g *grpc) receive() (kind, flags byte, body []byte, err error) {
	var head [9]byte
	if _, err = io.ReadFull(g.answers, head[:]); err != nil {
		return
	}
	length := uint32(head[0])<<16 | uint32(head[1])<<8 | uint32(head[2])
	kind, flags, body = head[3], head[4], make([]byte, length)
	if _, err = io.ReadFull(g.answers, body); err != nil {
		return
	}
	var answer []byte
	switch {
	case (kind == frameSettings || kind == framePing) && flags&flagAck == 0:
		if kind == frameSettings {
			answer = frame(kind, flagAck, 0, nil)
		} else {
			answer = frame(kind, flagAck, 0, body)
		}
	case kind == frameData:
		if g.received += length; g.received >= windowBytes {
			answer = frame(frameWindow, 0, 0, int32s(int32(g.received)))
			g.received = 0
		}
	}
	if answer != nil {
		_, err = g.connection.Write(answer)
	}
	return
}

func frame(kind, flags byte, stream uint32, body []byte) []byte {
	length := len(body)
	head := []byte{byte(length >> 16), byte(length >> 8), byte(length), kind, flags}
	return append(binary.BigEndian.AppendUint32(head, stream), body...)
}

func numberField(field byte, value uint64) []byte {
	return binary.AppendUvarint([]byte{field << 3}, value)
}

func bytesField(field byte, value []byte) []byte {
	return append(binary.AppendUvarint([]byte{field<<3 | 2}, uint64(len(value))), value...)
}

// numberOf returns an integer field of a protobuf message, or 0 if it is absent. The message may
// contain only integers and nested messages.
func numberOf(message []byte, field uint64) uint64 {
	for len(message) > 0 {
		tag, size := binary.Uvarint(message)
		if size <= 0 {
			return 0
		}
		value, more := binary.Uvarint(message[size:])
		if more <= 0 {
			return 0
		}
		message = message[size+more:]
		if tag&7 == 0 && tag>>3 == field {
			return value
		}
		if tag&7 == 2 {
			if value > uint64(len(message)) {
				return 0
			}
			message = message[value:]
		}
	}
	return 0
}
