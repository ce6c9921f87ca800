package main

import (
	"bufio"
	"bytes"
	"encoding/base64"
	"fmt"
	"io"
	"net"
	"net/textproto"
	"strconv"
	"strings"
)

// pythonHeaders are the headers that licraft's Python client adds to every request.
const pythonHeaders = "\r\nAccept: application/json\r\nAccept-Encoding: identity\r\nUser-Agent: licraft-client/cycles"

// licraft checks out, renews and checks in a seat through the HTTP API.
//
// On behalf of a user, it sends the same fields as the Python client. It checks that a response has
// the proof that was requested, but leaves out the verification, which costs the servers nothing.
type licraft struct {
	connection     net.Conn
	answers        *textproto.Reader
	place          Place
	body           []byte
	user           *User
	token          string
	serversVersion string
}

func dialLicraft(place Place) (Client, error) {
	connection, err := place.connect()
	if err != nil {
		return nil, err
	}
	answers := textproto.NewReader(bufio.NewReader(connection))
	return &licraft{connection: connection, answers: answers, place: place}, nil
}

func (l *licraft) Take(user *User) (bool, error) {
	l.user = user
	status, err := l.post("/v1/authorizations", l.checkoutRequest())
	if err != nil {
		return false, err
	}
	if status == 409 || status == 403 && l.between(`"code":"`, `"`) == "limit_reached" {
		return false, denial(l.body)
	}
	if l.token = l.between(`"token":"`, `"`); status != 201 || l.token == "" {
		return false, l.unexpected(status)
	}
	if user != nil {
		l.serversVersion = l.between(`"servers":{"version":`, ",")
	}
	return true, l.checkProof()
}

func (l *licraft) checkoutRequest() string {
	request := `{"feature":"` + l.place.Feature + `"` + l.nonceField()
	if l.user == nil {
		return request + `,"client":{"id":"cycles-` + strconv.Itoa(l.place.Number) + `","user":"ann","host":"ws12"}}`
	}
	if l.place.Vendor == "" {
		request += `,"nonce":null`
	}
	return request + `,"count":1,"wait":0.0,"version":null,"id":"` + uuid(l.place.Random) +
		`","client":{"id":"` + l.user.ClientID + `","user":"` + l.user.Name + `","host":"` + l.user.Host +
		`","pid":` + strconv.Itoa(l.user.PID) + `,"app":"cycles"}}`
}

func (l *licraft) Renew() error {
	fields := l.nonceField()
	if l.user != nil {
		fields += `,"client":"` + l.user.ClientID + `","servers_version":` + l.serversVersion + `,"confirm":{}`
	}
	if err := l.expect("/v1/heartbeats", fields, `"renewed"`); err != nil {
		return err
	}
	return l.checkProof()
}

func (l *licraft) Give() error {
	return l.expect("/v1/checkins", "", `"unknown":[]`)
}

// nonceField returns a JSON field with a fresh nonce, or nothing if no proofs are required.
func (l *licraft) nonceField() string {
	if l.place.Vendor == "" {
		return ""
	}
	var random [16]byte
	l.place.Random.Read(random[:])
	return `,"nonce":"4.` + base64.RawURLEncoding.EncodeToString(random[:]) + "." + l.place.Vendor + `"`
}

func (l *licraft) checkProof() error {
	_, proof, _ := bytes.Cut(l.body, []byte(`"proof":{`))
	// A proof of a checkout has a `code`, and that of a heartbeat has `codes`.
	complete := bytes.Contains(proof, []byte(`"signature":"`)) && bytes.Contains(proof, []byte(`"code`))
	if l.place.Vendor != "" && !complete {
		return fmt.Errorf("the response has no proof: %s", l.body)
	}
	return nil
}

// between returns the part of the last response between two markers, or "" if there is none.
func (l *licraft) between(start, end string) string {
	_, rest, _ := bytes.Cut(l.body, []byte(start))
	if value, _, found := bytes.Cut(rest, []byte(end)); found {
		return string(value)
	}
	return ""
}

// expect sends the seat's token and `fields`, and checks that the response contains `text`.
func (l *licraft) expect(path, fields, text string) error {
	status, err := l.post(path, `{"tokens":["`+l.token+`"]`+fields+"}")
	if err == nil && (status != 200 || !bytes.Contains(l.body, []byte(text))) {
		err = l.unexpected(status)
	}
	return err
}

func (l *licraft) unexpected(status int) error {
	return fmt.Errorf("licraft answered %d %s", status, l.body)
}

// post sends a request and reads the response. The body is valid until the next request.
func (l *licraft) post(path, body string) (int, error) {
	more := ""
	if l.user != nil {
		more = pythonHeaders
	}
	head := "POST " + path + " HTTP/1.1\r\nHost: " + l.place.Address + more +
		"\r\nAuthorization: Bearer " + l.place.Token +
		"\r\nContent-Type: application/json\r\nContent-Length: " + strconv.Itoa(len(body)) + "\r\n\r\n"
	if _, err := io.WriteString(l.connection, head+body); err != nil {
		return 0, err
	}
	first, err := l.answers.ReadLineBytes()
	if err != nil {
		return 0, err
	}
	status, err := strconv.Atoi(strings.Fields(string(first) + " ? ?")[1])
	if err != nil {
		return 0, fmt.Errorf("not HTTP: %q", first)
	}
	length := 0
	for {
		line, err := l.answers.ReadLineBytes()
		if err != nil {
			return 0, err
		}
		if len(line) == 0 {
			break
		}
		name, value, _ := bytes.Cut(line, []byte(":"))
		if bytes.EqualFold(name, []byte("Content-Length")) {
			if length, err = strconv.Atoi(string(bytes.TrimSpace(value))); err != nil {
				return 0, err
			}
		}
	}
	if cap(l.body) < length {
		l.body = make([]byte, length)
	}
	l.body = l.body[:length]
	_, err = io.ReadFull(l.answers.R, l.body)
	return status, err
}
