// Command holders runs thousands of licraft clients, each with one proved seat and its own TLS
// connections. benchmarks/support/seat_holders.py starts it.
//
// It reads a Config as one line of JSON, and starts the clients. It then responds to each further
// line with a Report. The line "mark" first resets the report's statistics, and "checkouts"
// adds the timed checkouts. It exits at end of input.
package main

import (
	"bufio"
	"crypto/ed25519"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"log"
	"math"
	"math/rand"
	"os"
	"sync"
	"time"
)

// Config describes the pool and the clients of this process.
type Config struct {
	Token     string
	CA        string // PEM; empty for HTTP
	VendorKey []byte // the vendor's raw Ed25519 public key; empty for no proofs
	Victim    string // the name of the server that will be killed
	First     int    // the number of this process's first client
	Apps      []App
	Timed     bool // each client makes one timed checkout, instead of retrying until it has a seat
	Waits     bool // each client waits for its seat, and for another whenever that has expired
	Released  bool // no jitter on connection timeouts, no retries while a server is slow, and no patience
}

// App describes one client. `App` in benchmarks/support/seat_holders.py explains the fields.
type App struct {
	URLs          []string
	Feature, User string
	StartS, HoldS float64
	Verifies      bool
}

// Checkout is the outcome of a timed checkout.
type Checkout struct {
	Feature           string
	AtS               float64 // when it began; in a report, relative to the mark
	TookMs, ConnectMs float64 // the total, and the part until its connection was ready
	Problem           string  // empty if it was granted
}

// Report is the state of all clients, and what they have seen since the last mark.
type Report struct {
	Held          int            // seats that are valid
	Lost          map[string]int // seats that ended, by reason
	Owners        map[string]int // valid seats, by the server that has them
	Open          map[string]int // open connections, by URL
	Settled       int            // seats whose last heartbeat was a plain renewal, since the mark
	Moved         int            // seats that got a new token
	LastMoveS     float64        // seconds from the mark to the last such move
	LastTakeoverS float64        // the same for the last seat that moved away from the victim
	LeastValidS   float64        // the least validity that a seat had left at its renewal
	WorstRequestS float64        // the slowest response, including its connection
	WorstRenewalS float64        // the longest time from a due heartbeat to the seat's renewal
	WorstLagS     float64        // the longest that a due heartbeat waited for this process
	Dials         int            // TLS handshakes begun
	Handshakes    int            // TLS handshakes completed
	Grants        int            // seats granted to waiting clients
	Hedges        int            // how often such a client took a server for hung, and asked another
	Orphans       int            // second seats that it got that way, and checked in
	Proofs        int            // proofs verified
	BadProofs     int
	Problems      map[string]int // error responses, by code
	Checkouts     []Checkout     // since the start; only in response to "checkouts"
}

var (
	config    Config
	roots     = x509.NewCertPool()
	vendorKey ed25519.PublicKey
	began     = time.Now()

	statsLock sync.Mutex
	stats     = Report{Lost: map[string]int{}, Open: map[string]int{}, Problems: map[string]int{}}
	markS     float64
	checkouts []Checkout
)

// now returns monotonic seconds. All times are float seconds, as in the Python client.
func now() float64 { return time.Since(began).Seconds() }

func duration(seconds float64) time.Duration { return time.Duration(seconds * float64(time.Second)) }

func record(change func(*Report)) {
	statsLock.Lock()
	defer statsLock.Unlock()
	change(&stats)
}

func mark() {
	record(func(r *Report) {
		markS = now()
		*r = Report{
			Lost: r.Lost, Open: r.Open, BadProofs: r.BadProofs,
			Problems: map[string]int{}, LeastValidS: math.MaxFloat32,
		}
	})
}

func report(clients []*client, withCheckouts bool) []byte {
	held, settled, owners := 0, 0, map[string]int{}
	for _, c := range clients {
		c.Lock()
		if c.isValid() {
			held++
			owners[c.owner]++
			if c.renewedAt > markS {
				settled++
			}
		}
		c.Unlock()
	}
	var line []byte
	record(func(r *Report) {
		r.Held, r.Settled, r.Owners = held, settled, owners
		r.Checkouts = []Checkout{}
		if withCheckouts {
			for _, checkout := range checkouts {
				checkout.AtS -= markS
				r.Checkouts = append(r.Checkouts, checkout)
			}
		}
		line, _ = json.Marshal(r) // cannot fail: all numbers are finite
	})
	return line
}

// measureLag records how late a timer fires. Clients that wait have no heartbeats to show that.
func measureLag() {
	for {
		dueAt := now() + 0.1
		time.Sleep(duration(0.1))
		record(func(r *Report) { r.WorstLagS = max(r.WorstLagS, now()-dueAt) })
	}
}

func main() {
	input := bufio.NewScanner(os.Stdin)
	input.Buffer(nil, 1<<30)
	if !input.Scan() || json.Unmarshal(input.Bytes(), &config) != nil {
		log.Fatal("expected the configuration as one line of JSON")
	}
	if config.CA != "" && !roots.AppendCertsFromPEM([]byte(config.CA)) {
		log.Fatal("the configuration has no CA certificate")
	}
	vendorKey = config.VendorKey
	rand.Seed(time.Now().UnixNano())
	mark()
	clients := make([]*client, len(config.Apps))
	for i := range clients {
		clients[i] = newClient(config.First+i, config.Apps[i])
		time.AfterFunc(duration(config.Apps[i].StartS), clients[i].run)
	}
	if config.Waits {
		go measureLag()
	}
	for input.Scan() {
		if input.Text() == "mark" {
			mark()
		}
		fmt.Printf("%s\n", report(clients, input.Text() == "checkouts"))
	}
}
