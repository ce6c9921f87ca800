// The load of benchmarks/tls_connections.py: TLS 1.3 connections with one small request each.
//
// It prints one line of JSON when all requests have been answered. With -hold, the connections then
// stay open until standard input ends. Any failure is fatal, so that no result counts a failure.
package main

import (
	"bufio"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"os"
	"sync"
	"time"
)

const (
	clients = 16
	timeout = 60 * time.Second
)

var (
	address = flag.String("address", "", "the server's host:port")
	ca      = flag.String("ca", "", "the CA certificate (PEM)")
	count   = flag.Int("count", 1000, "the number of connections")
	resume  = flag.Bool("resume", false, "resume sessions, except in each client's first connection")
	hold    = flag.Bool("hold", false, "keep the connections open")
)

// ticketStore holds one client's latest session ticket. The client accepts tickets even if it does
// not resume, so that the server's cost of issuing them is measured.
type ticketStore struct{ latest *tls.ClientSessionState }

func (s *ticketStore) Put(_ string, session *tls.ClientSessionState) { s.latest = session }

func (s *ticketStore) Get(string) (*tls.ClientSessionState, bool) {
	return s.latest, *resume && s.latest != nil
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func connectAndRequest(config *tls.Config) *tls.Conn {
	connection, err := tls.DialWithDialer(&net.Dialer{Timeout: timeout}, "tcp", *address, config)
	check(err)
	check(connection.SetDeadline(time.Now().Add(timeout)))
	_, err = fmt.Fprintf(connection, "GET /healthz HTTP/1.1\r\nHost: %s\r\n\r\n", *address)
	check(err)
	response, err := http.ReadResponse(bufio.NewReader(connection), nil)
	check(err)
	_, err = io.Copy(io.Discard, response.Body)
	check(err)
	if response.StatusCode != http.StatusOK {
		log.Fatal(response.Status)
	}
	return connection
}

func main() {
	flag.Parse()
	pem, err := os.ReadFile(*ca)
	check(err)
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(pem)

	var result struct {
		Resumed int    `json:"resumed"`
		Cipher  string `json:"cipher"`
	}
	var held []*tls.Conn
	var lock sync.Mutex
	var running sync.WaitGroup
	for client := 0; client < clients; client++ {
		running.Add(1)
		go func(first int) {
			defer running.Done()
			config := &tls.Config{
				RootCAs:            roots,
				MinVersion:         tls.VersionTLS13,
				CurvePreferences:   []tls.CurveID{tls.X25519},
				ClientSessionCache: &ticketStore{},
			}
			for n := first; n < *count; n += clients {
				connection := connectAndRequest(config)
				state := connection.ConnectionState()
				if !*hold {
					check(connection.Close())
				}
				lock.Lock()
				result.Cipher = tls.CipherSuiteName(state.CipherSuite)
				if state.DidResume {
					result.Resumed++
				}
				if *hold {
					held = append(held, connection)
				}
				lock.Unlock()
			}
		}(client)
	}
	running.Wait()
	check(json.NewEncoder(os.Stdout).Encode(result))
	_, err = io.Copy(io.Discard, os.Stdin)
	check(err)
	for _, connection := range held {
		connection.Close()
	}
}
