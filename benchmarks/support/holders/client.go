package main

// One application with one seat: its checkout, its validity and its order of servers, as in
// licraft/client/checkouts/validity.py and network/servers.py.

import (
	"context"
	"encoding/json"
	"fmt"
	"math/rand"
	"sync"
	"time"
)

// A client's goroutines hold its lock except while they wait, so they take turns like asyncio tasks.
type client struct {
	sync.Mutex
	App
	changed       sync.Cond
	number        int
	name          string
	transport     *transport
	timeouts      adaptiveTimeout
	servers       serverList
	failedAt      map[string]float64
	connectFactor float64

	id, token   string
	issuer      string // the name of the server that issued the token
	home, owner string // the URL for the next heartbeat, and the name of the seat's server
	sentAt      float64
	ttlS        float64
	dueAt       float64
	overdueAt   float64 // when the first heartbeat since the last renewal was due
	renewedAt   float64 // the last heartbeat with the status `renewed`
	failures    int
	lost        bool
	checkedIn   bool
}

// checkoutSlots keeps the clients from starting faster than the server can grant their seats.
var checkoutSlots = make(chan bool, 8)

type serverList struct {
	Version int64
	List    []struct{ Name, URL, State string }
}

// result is a granted checkout, or the result of a heartbeat.
type result struct {
	ID, Status, Token, Server, Code string
	TTL                             float64
	RetryAfter                      float64 `json:"retry_after"`
	DownIndex                       int64   `json:"down_index"`
	LicenseCode                     *int    `json:"license_code"`
}

func newClient(number int, app App) *client {
	c := &client{App: app, number: number, transport: newTransport(number), failedAt: map[string]float64{}}
	c.name = randomID()
	c.changed.L, c.connectFactor = c, 1
	if !config.Released {
		c.connectFactor += connectJitter * rand.Float64()
	}
	return c
}

func (c *client) run() {
	if !config.Timed && !config.Waits {
		checkoutSlots <- true
	}
	c.Lock()
	defer c.Unlock()
	switch {
	case config.Waits:
		for !c.lost {
			c.waitForSeat()
			c.hold()
		}
	case config.Timed:
		c.timeCheckout()
	default:
		c.insistOnSeat()
		<-checkoutSlots
	}
	c.hold()
	c.transport.close()
}

// hold renews the seat for as long as it is valid, or until it is time to check it in.
func (c *client) hold() {
	endAt := forever
	if c.HoldS > 0 {
		endAt = now() + c.HoldS
	}
	for c.isValid() {
		idleAt := now()
		c.waitFor(min(min(c.dueAt, endAt)-now(), c.remainingS()), func() bool { return false })
		if now() >= endAt && c.isValid() {
			c.checkIn()
			break
		}
		record(func(r *Report) { r.WorstLagS = max(r.WorstLagS, now()-max(c.dueAt, idleAt)) })
		if !c.skipHopelessAttempt() {
			c.renew()
		}
	}
}

// waitFor waits until `done` is true or the time is up, and returns `done`.
func (c *client) waitFor(seconds float64, done func() bool) bool {
	expired := false
	timer := time.AfterFunc(duration(seconds), func() {
		c.Lock()
		defer c.Unlock()
		expired = true
		c.changed.Broadcast()
	})
	defer timer.Stop()
	for !done() && !expired {
		c.changed.Wait()
	}
	return done()
}

// spawn starts a task, and returns a flag that is set when the task is done.
func (c *client) spawn(task func()) *bool {
	done := false
	go func() {
		c.Lock()
		defer c.Unlock()
		task()
		done = true
		c.changed.Broadcast()
	}()
	return &done
}

func (c *client) post(ctx context.Context, r request) response {
	c.Unlock()
	defer c.Lock()
	return c.transport.post(ctx, r)
}

// insistOnSeat repeats a checkout until it is granted.
func (c *client) insistOnSeat() {
	for id := randomID(); ; c.waitFor(1+rand.Float64(), func() bool { return false }) {
		problem, _ := c.checkOut(id, 10)
		if problem == "" {
			return
		}
		record(func(r *Report) { r.Problems[problem]++ })
	}
}

// timeCheckout makes one checkout that does not wait, and records its latency.
func (c *client) timeCheckout() {
	beganAt := now()
	problem, connectedAt := c.checkOut(randomID(), 0)
	timed := Checkout{c.Feature, beganAt, (now() - beganAt) * 1e3, max(0, connectedAt-beganAt) * 1e3, problem}
	record(func(*Report) { checkouts = append(checkouts, timed) })
}

// checkOut asks the first server that is available for a seat. The problem is empty for a grant.
func (c *client) checkOut(id string, waitS float64) (problem string, connectedAt float64) {
	fields := c.describeCheckout(id, waitS)
	var got response
	for _, url := range c.URLs {
		body, _ := json.Marshal(fields)
		got = c.post(context.Background(), request{
			url: url, path: "/v1/authorizations", body: body, connectS: 30, readS: 30,
			claim: func() bool { connectedAt, fields["retry"] = now(), true; return true },
		})
		if got.status != 0 && got.status != 503 {
			break
		}
	}
	granted, problem := c.readGrant(got, fields)
	if problem == "" {
		c.takeSeat(granted, got)
	}
	return problem, connectedAt
}

func (c *client) describeCheckout(id string, waitS float64) map[string]any {
	who := map[string]any{"id": c.name, "user": c.User, "host": "ws-" + c.User, "pid": 1000 + c.number, "app": "holders"}
	fields := map[string]any{"feature": c.Feature, "id": id, "client": who, "wait": waitS}
	addNonce(fields)
	return fields
}

type grant struct {
	result
	Servers *serverList
	Proof   *proof
}

// readGrant decodes the response to the checkout `fields`. The problem is empty for a proved grant.
func (c *client) readGrant(got response, fields map[string]any) (granted grant, problem string) {
	json.Unmarshal(got.body, &granted) // an unreadable response has no proof
	granted.Status = "granted"
	nonce, _ := fields["nonce"].(string)
	if got.status/100 != 2 || !c.isProved(granted.Proof, nonce, fields["id"].(string), granted.result) {
		problem = fmt.Sprint("checkout ", got.status, " ", granted.Code)
	}
	return granted, problem
}

func (c *client) takeSeat(granted grant, got response) {
	c.updateServers(granted.Servers)
	c.id, c.token, c.owner, c.home = granted.ID, granted.Token, granted.Server, got.url
	c.issuer, c.sentAt, c.ttlS = granted.Server, got.sentAt, granted.TTL
	c.dueAt = c.sentAt + heartbeatDelay(c.ttlS, firstHeartbeatEarly)
	c.overdueAt = c.dueAt
}

// checkIn returns the seat to the first server that accepts it.
func (c *client) checkIn() {
	c.checkedIn = true
	body, _ := json.Marshal(map[string]any{"tokens": []string{c.token}})
	next := c.walk(c.home, true, nil)
	for url := next(); url != ""; url = next() {
		got := c.post(context.Background(), request{
			url: url, path: "/v1/checkins", body: body,
			connectS: connectTimeoutS, readS: 10, claim: func() bool { return true },
		})
		if got.status == 200 {
			return
		}
	}
	record(func(r *Report) { r.Problems["checkin"]++ })
}

func randomID() string { return fmt.Sprintf("%016x%016x", rand.Uint64(), rand.Uint64()) }

func (c *client) remainingS() float64 { return max(0, c.sentAt+c.ttlS-now()) }

// isValid returns whether the client may use its seat. Unless it waits for another, an expired seat
// is lost for good.
func (c *client) isValid() bool {
	if c.token != "" && !c.checkedIn && c.remainingS() == 0 && !config.Waits {
		c.lose("expired")
	}
	return c.token != "" && !c.checkedIn && !c.lost && c.remainingS() > 0
}

func (c *client) lose(reason string) {
	if !c.lost {
		c.lost = true
		record(func(r *Report) { r.Lost[reason]++; r.LeastValidS = 0 })
	}
}

func (c *client) updateServers(servers *serverList) {
	if servers != nil && servers.Version > c.servers.Version {
		c.servers = *servers
	}
}

// walk returns a function that yields each server once, in failover order, and then "".
// Unless `only` is empty, other servers are left out.
func (c *client) walk(home string, trustHome bool, only map[string]bool) func() string {
	tried := map[string]bool{}
	return func() string {
		urls := []string{home}
		for _, server := range c.servers.List {
			urls = append(urls, server.URL)
		}
		best, lowest := "", 0.0
		for _, url := range urls {
			rank := 0.0 // Suspected servers come last, the oldest failure first.
			if at, failed := c.failedAt[url]; url == home && trustHome {
				rank = -1
			} else if failed && now() < at+c.ttlS {
				rank = at
			}
			if !tried[url] && (len(only) == 0 || only[url]) && (best == "" || rank < lowest) {
				best, lowest = url, rank
			}
		}
		tried[best] = true
		return best
	}
}
