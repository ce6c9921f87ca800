package main

import (
	"bufio"
	"encoding/binary"
	"fmt"
	"io"
	"net"
)

const (
	zkCreate, zkDelete = 1, 2
	zkEphemeral        = 1
	zkNodeExists       = -110
	zkTimeoutMs        = 30_000
)

// zooKeeper checks out a seat by creating an ephemeral node, and checks it in by deleting the node.
//
// Each client starts at a different seat, so there is no contention.
type zooKeeper struct {
	connection net.Conn
	answers    *bufio.Reader
	node       string
	xid        int32
	answer     []byte
}

func dialZooKeeper(place Place) (Client, error) {
	connection, err := net.Dial("tcp", place.Address)
	if err != nil {
		return nil, err
	}
	z := &zooKeeper{connection: connection, answers: bufio.NewReader(connection), node: fmt.Sprintf("/cad/%d", place.Number%seats)}
	// Protocol version, last zxid, timeout, session id and its password: a new session.
	hello := append(make([]byte, 12), int32s(zkTimeoutMs, 0, 0, 16)...)
	if err := z.send(append(hello, make([]byte, 16)...)); err != nil {
		return nil, err
	}
	if err := z.receive(); err != nil {
		return nil, err
	}
	// The first client creates the parent node.
	if code, err := z.create("/cad", 0); err != nil || (code != 0 && code != zkNodeExists) {
		return nil, fmt.Errorf("cannot make /cad: %d %v", code, err)
	}
	return z, nil
}

func (z *zooKeeper) Take(*User) (bool, error) {
	code, err := z.create(z.node, zkEphemeral)
	if err == nil && code != 0 && code != zkNodeExists {
		err = fmt.Errorf("zookeeper answered %d", code)
	}
	return code == 0, err
}

func (z *zooKeeper) Give() error {
	code, err := z.call(zkDelete, append(text(z.node), int32s(-1)...))
	if err == nil && code != 0 {
		err = fmt.Errorf("zookeeper answered %d", code)
	}
	return err
}

func (z *zooKeeper) create(node string, flags int32) (int32, error) {
	request := append(text(node), text("ann@ws12")...)
	request = append(request, int32s(1, 31)...) // one ACL entry: all permissions ...
	request = append(request, text("world")...)
	request = append(request, text("anyone")...) // ... for everyone
	return z.call(zkCreate, append(request, int32s(flags)...))
}

// call sends a request and returns the response's error code, 0 for success.
func (z *zooKeeper) call(kind int32, request []byte) (int32, error) {
	z.xid++
	if err := z.send(append(int32s(z.xid, kind), request...)); err != nil {
		return 0, err
	}
	if err := z.receive(); err != nil {
		return 0, err
	}
	if len(z.answer) < 16 || int32(binary.BigEndian.Uint32(z.answer)) != z.xid {
		return 0, fmt.Errorf("zookeeper answered %x", z.answer)
	}
	return int32(binary.BigEndian.Uint32(z.answer[12:])), nil
}

func (z *zooKeeper) send(request []byte) error {
	_, err := z.connection.Write(append(int32s(int32(len(request))), request...))
	return err
}

func (z *zooKeeper) receive() error {
	var length [4]byte
	if _, err := io.ReadFull(z.answers, length[:]); err != nil {
		return err
	}
	z.answer = make([]byte, binary.BigEndian.Uint32(length[:]))
	_, err := io.ReadFull(z.answers, z.answer)
	return err
}

func int32s(numbers ...int32) []byte {
	var coded []byte
	for _, number := range numbers {
		coded = binary.BigEndian.AppendUint32(coded, uint32(number))
	}
	return coded
}

func text(value string) []byte {
	return append(int32s(int32(len(value))), value...)
}
