package main

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"strconv"
)

// A seat is a table row, and a checkout is a transaction.
const (
	takeSQL = `UPDATE seats SET holder = $1, ends = now() + interval '60 s'
WHERE feature = 'cad' AND number = $2 AND (holder IS NULL OR ends < now())`
	giveSQL = `UPDATE seats SET holder = NULL WHERE feature = 'cad' AND number = $2 AND holder = $1`
)

// postgres checks a seat out and in with prepared statements.
//
// Each client starts at a different seat, so there is no contention.
type postgres struct {
	connection net.Conn
	answers    *bufio.Reader
	holder     string
	number     string
}

func dialPostgres(place Place) (Client, error) {
	connection, err := net.Dial("tcp", place.Address)
	if err != nil {
		return nil, err
	}
	p := &postgres{
		connection: connection,
		answers:    bufio.NewReader(connection),
		holder:     fmt.Sprintf("ann@ws12/%d", place.Number),
		number:     strconv.Itoa(place.Number%seats + 1),
	}
	hello := append(int32s(196608), "user\x00postgres\x00database\x00postgres\x00\x00"...)
	if _, err := p.ask(append(int32s(int32(len(hello)+4)), hello...)); err != nil {
		return nil, err
	}
	for name, sql := range map[string]string{"take": takeSQL, "give": giveSQL} {
		parse := message('P', []byte(name+"\x00"+sql+"\x00\x00\x00"))
		if _, err := p.ask(append(parse, message('S', nil)...)); err != nil {
			return nil, err
		}
	}
	return p, nil
}

func (p *postgres) Take(*User) (bool, error) {
	done, err := p.ask(execute("take", p.holder, p.number))
	return done == "UPDATE 1", err
}

func (p *postgres) Give() error {
	done, err := p.ask(execute("give", p.holder, p.number))
	if err == nil && done != "UPDATE 1" {
		err = fmt.Errorf("the seat was lost: %s", done)
	}
	return err
}

// ask sends protocol messages, reads all responses, and returns the command tag.
func (p *postgres) ask(request []byte) (done string, err error) {
	if _, err = p.connection.Write(request); err != nil {
		return
	}
	var head [5]byte
	for head[0] != 'Z' {
		if _, err = io.ReadFull(p.answers, head[:]); err != nil {
			return
		}
		body := make([]byte, binary.BigEndian.Uint32(head[1:])-4)
		if _, err = io.ReadFull(p.answers, body); err != nil {
			return
		}
		switch head[0] {
		case 'E':
			return "", fmt.Errorf("postgresql answered %q", body)
		case 'C':
			done = string(bytes.TrimRight(body, "\x00"))
		}
	}
	return
}

// execute binds text parameters to a prepared statement and runs it.
func execute(name string, values ...string) []byte {
	bind := append([]byte("\x00"+name+"\x00\x00\x00\x00"), byte(len(values)))
	for _, value := range values {
		bind = append(bind, text(value)...)
	}
	all := message('B', append(bind, 0, 0))
	all = append(all, message('E', []byte("\x00\x00\x00\x00\x00"))...)
	return append(all, message('S', nil)...)
}

func message(kind byte, body []byte) []byte {
	return append(append([]byte{kind}, int32s(int32(len(body)+4))...), body...)
}
