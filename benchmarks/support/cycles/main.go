// Command cycles is a load generator that checks seats out and in on many connections at once.
//
// Every system gets the same load from the same loop; one file per system implements its protocol.
// The command prints a line once it has connected. Each run then takes two lines of input: the first
// starts the warm-up, whose end prints a line, and the second starts the measurement, whose result is
// printed as JSON. The connections stay open until standard input closes.
package main

import (
	"bufio"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"math/rand"
	"net"
	"os"
	"sort"
	"strings"
	"sync"
	"syscall"
	"time"
)

// Client is one connection to the system under test.
type Client interface {
	// Take checks out a seat if one is free. The user is nil unless -users is given.
	Take(user *User) (bool, error)
	// Give checks the seat in.
	Give() error
}

// Renewer is a Client that can also renew its seat.
type Renewer interface {
	Client
	Renew() error
}

// Place holds the address of the system under test, what to request, and the client's number.
type Place struct {
	Address string
	Token   string
	TLS     *tls.Config
	Feature string
	Vendor  string
	Limit   int
	Number  int
	Random  *rand.Rand
	Source  net.Addr // the local address, or nil for any
}

// connect opens a connection, with TLS if a CA was given. `protocols` are offered through ALPN.
func (p Place) connect(protocols ...string) (net.Conn, error) {
	dialer := &net.Dialer{LocalAddr: p.Source}
	if p.TLS == nil {
		return dialer.Dial("tcp", p.Address)
	}
	config := p.TLS.Clone()
	config.NextProtos = protocols
	return tls.DialWithDialer(dialer, "tcp", p.Address, config)
}

// denial is the response to a checkout that was denied. Unlike other errors, it stops no client.
type denial string

func (d denial) Error() string { return string(d) }

// patience is how long the program may run beyond the requested duration.
const patience = 90 * time.Second

// dials maps each system name to its connect function.
var dials = map[string]func(Place) (Client, error){
	"licraft":    dialLicraft,
	"etcd":       dialEtcd,
	"redis":      dialRedis,
	"postgresql": dialPostgres,
	"zookeeper":  dialZooKeeper,
}

// count holds one client's results. Latencies are for checkouts or renewals.
type count struct {
	done, refused int
	took          []time.Duration
	denial        denial
	err           error
}

// result is printed as JSON.
type result struct {
	Done      int     `json:"done"`
	Refused   int     `json:"refused"`
	Denial    string  `json:"denial"`
	Errors    int     `json:"errors"`
	Error     string  `json:"error"`
	Seconds   float64 `json:"seconds"`
	P50       float64 `json:"p50_ms"`
	P99       float64 `json:"p99_ms"`
	Processor float64 `json:"client_cpu_s"`
}

func main() {
	system := flag.String("system", "licraft", "the system under test")
	address := flag.String("address", "", "its HOST:PORT; with several, separated by commas, the clients are spread evenly")
	ca := flag.String("ca", "", "use TLS, and verify the servers with the CA certificate in this file")
	feature := flag.String("feature", "cad", "the licraft feature to check out")
	vendor := flag.String("vendor", "", "require license proofs for the vendor key with this fingerprint")
	limit := flag.Int("limit", 0, "seats per user in Redis and etcd; licraft has its limit in the policy")
	userCount := flag.Int("users", 0, "distinct users; with 0, one user sends minimal requests")
	pattern := flag.String("pattern", "random", "each cycle's user: random, sticky (to one address), new, or machines (each with a connection)")
	connections := flag.Int("connections", 64, "clients, each with a connection of its own")
	seconds := flag.Float64("seconds", 3, "duration of the run")
	warmUp := flag.Float64("warm-up", 0, "seconds of load before the run, of which only failures count")
	visits := flag.Int("visits", 0, "the warm-up begins with this many cycles by every user")
	renew := flag.Bool("renew", false, "check out one seat per client and renew it repeatedly")
	flag.Parse()
	dial, known := dials[*system]
	if !known {
		fail(fmt.Errorf("unknown system %q", *system))
	}
	timeout := duration(*warmUp+*seconds) + patience
	watchdog := time.AfterFunc(timeout, func() {
		fail(fmt.Errorf("%s does not answer", *system))
	})
	addresses := strings.Split(*address, ",")
	users, err := newPopulation(*userCount, *pattern, len(addresses), *connections)
	if err != nil {
		fail(err)
	}
	config, err := trust(*ca)
	if err != nil {
		fail(err)
	}
	clients, places := make([]Client, *connections), make([]Place, *connections)
	seed := time.Now().UnixNano()
	for number := range clients {
		places[number] = Place{
			Address: addresses[number%len(addresses)],
			Token:   os.Getenv("CYCLES_TOKEN"),
			TLS:     config,
			Feature: *feature,
			Vendor:  *vendor,
			Limit:   *limit,
			Number:  number,
			Random:  rand.New(rand.NewSource(seed + int64(number))),
		}
		if *pattern == "machines" {
			clients[number] = &machines{}
		} else if clients[number], err = dial(places[number]); err != nil {
			fail(err)
		}
	}
	work := cycle
	if *renew {
		work = renewals
	}
	run := func(seconds float64) []count {
		counts, end := make([]count, len(clients)), time.Now().Add(duration(seconds))
		var all sync.WaitGroup
		for number := range clients {
			all.Add(1)
			go func(number int) {
				defer all.Done()
				counts[number] = work(clients[number], places[number], users, end)
			}(number)
		}
		all.Wait()
		return counts
	}
	fmt.Println("connected")
	input := bufio.NewScanner(os.Stdin)
	for watchdog.Stop(); input.Scan(); watchdog.Stop() {
		watchdog.Reset(timeout)
		if *pattern == "machines" {
			users.connect(dial, places[0])
		}
		var failures []count
		warm := func(seconds float64) {
			for _, c := range run(seconds) {
				failures = append(failures, count{refused: c.refused, denial: c.denial, err: c.err})
			}
		}
		for visit := 0; visit < *visits; visit++ {
			users.visitAll(func() { warm(patience.Seconds()) })
		}
		if *warmUp > 0 {
			warm(*warmUp)
		}
		fmt.Println("warm")
		if !input.Scan() {
			return
		}
		before, began := processorTime(), time.Now()
		found := sum(append(run(*seconds), failures...))
		found.Seconds = time.Since(began).Seconds()
		found.Processor = (processorTime() - before).Seconds()
		if err := json.NewEncoder(os.Stdout).Encode(found); err != nil {
			fail(err)
		}
	}
}

func duration(seconds float64) time.Duration { return time.Duration(seconds * float64(time.Second)) }

// trust returns a TLS configuration that trusts only the CA in the file, or nil without a file.
func trust(file string) (*tls.Config, error) {
	if file == "" {
		return nil, nil
	}
	pem, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(pem) {
		return nil, fmt.Errorf("%s contains no certificate", file)
	}
	return &tls.Config{RootCAs: roots}, nil
}

func cycle(client Client, place Place, users *population, end time.Time) (c count) {
	for began := time.Now(); began.Before(end); began = time.Now() {
		user := users.acquire(place)
		if user == nil && users.unvisited != nil {
			break
		}
		taken, err := client.Take(user)
		if err != nil && !errors.As(err, &c.denial) {
			c.err = err
			return c
		}
		if !taken {
			users.release(user)
			c.refused++
			continue
		}
		c.took = append(c.took, time.Since(began))
		if c.err = client.Give(); c.err != nil {
			return c
		}
		users.release(user)
		c.done++
	}
	return c
}

func renewals(client Client, place Place, users *population, end time.Time) (c count) {
	renewer, can := client.(Renewer)
	if !can {
		c.err = fmt.Errorf("only seats of licraft can be renewed here")
		return c
	}
	taken, err := client.Take(users.acquire(place))
	if err != nil || !taken {
		c.err = fmt.Errorf("no seat to renew: %v", err)
		return c
	}
	for began := time.Now(); began.Before(end); began = time.Now() {
		if c.err = renewer.Renew(); c.err != nil {
			return c
		}
		c.took = append(c.took, time.Since(began))
		c.done++
	}
	c.err = client.Give()
	return c
}

func sum(counts []count) (all result) {
	var took []time.Duration
	for _, one := range counts {
		all.Done += one.done
		all.Refused += one.refused
		took = append(took, one.took...)
		if one.denial != "" {
			all.Denial = strings.ToValidUTF8(string(one.denial), "?")
		}
		if one.err != nil {
			all.Errors++
			all.Error = strings.ToValidUTF8(one.err.Error(), "?")
		}
	}
	if len(took) > 0 {
		sort.Slice(took, func(i, j int) bool { return took[i] < took[j] })
		all.P50 = took[len(took)/2].Seconds() * 1e3
		all.P99 = took[len(took)*99/100].Seconds() * 1e3
	}
	return all
}

// processorTime returns this process's user and system CPU time.
func processorTime() time.Duration {
	var usage syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &usage); err != nil {
		fail(err)
	}
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}

func fail(err error) {
	fmt.Fprintln(os.Stderr, "cycles:", err)
	os.Exit(1)
}
