package main

// A checkout that waits for its seat, as in licraft/client/checkouts/checkout.py: that of a
// former holder, or of a new client. Unlike the library, it connects to one server at a time.

import (
	"context"
	"encoding/json"
	"math/rand"
)

const (
	sliceS      = 40.0
	hangS       = 0.35
	queuedS     = 2.0
	watchS      = 20.0
	readS       = 5.0
	firstPauseS = 0.5
	maxPauseS   = 3.5
	oldSeatS    = 0.5

	// as in licraft/client/checkouts/server_watch.py
	periodS       = 3.0
	outagePeriodS = 15.0
	maxPeriodS    = 20.0
	maxSilenceS   = 3.0
	requestsPerS  = 50.0
)

// A wait is one checkout. Its request stays open at a server that seems hung, and goes to the next.
type wait struct {
	*client
	ctx         context.Context
	beganAt     float64
	oldToken    string
	requests    map[string]map[string]any // by server, with the ID and the nonce that retries repeat
	successorOf map[string]any            // the request whose ID the next server gets
	retried     map[any]bool              // the IDs that may have been executed
	periodS     float64
	hung        map[string]bool
	unsure      map[string]bool // the servers that may have granted a seat unnoticed
	retryAfterS float64
	granted     bool
	keptID      any
}

func (c *client) waitForSeat() {
	ctx, cancel := context.WithCancel(context.Background())
	w := &wait{
		client: c, ctx: ctx, beganAt: now(), oldToken: c.token, periodS: periodS, retried: map[any]bool{},
		requests: map[string]map[string]any{}, hung: map[string]bool{}, unsure: map[string]bool{},
	}
	oldHome, isGranted := c.home, func() bool { return w.granted }
	for servers, pauseS := len(c.URLs), firstPauseS; !w.granted; servers, pauseS = 1, min(1.5*pauseS, maxPauseS) {
		w.runRound(servers)
		if servers > 1 {
			w.periodS = outagePeriodS
		}
		c.waitFor(max(pauseS, min(w.retryAfterS, maxPauseS))*(0.75+0.5*rand.Float64()), isGranted)
	}
	cancel()
	for url := range w.unsure {
		if url := url; w.requests[url]["id"] != w.keptID {
			c.spawn(func() { w.checkInOrphan(url) })
		}
	}
	if w.oldToken != "" {
		w.postJSON(context.Background(), oldHome, "/v1/checkins", tokens(w.oldToken), oldSeatS, nil)
	}
}

// runRound sends the request to this many reachable servers, those that failed longest ago first.
func (w *wait) runRound(servers int) {
	tried := map[string]bool{}
	for servers > 0 && !w.granted {
		best := ""
		for _, url := range w.URLs {
			if !tried[url] && !w.hung[url] && (best == "" || w.failedAt[url] < w.failedAt[best]) {
				best = url
			}
		}
		if tried[best] = true; best == "" {
			return
		}
		isSent := false
		if !findTarget(best).refuses() {
			done := w.spawn(func() { w.ask(best, &isSent) })
			w.waitFor(forever, func() bool { return *done || w.hung[best] || w.granted })
		}
		if !w.granted {
			w.failedAt[best] = now()
		}
		if isSent {
			servers--
		}
	}
}

func (w *wait) buildRequest(url string, waitS float64) map[string]any {
	fields := map[string]any{}
	for name, value := range w.requests[url] {
		fields[name] = value
	}
	fields["wait"] = waitS
	if w.oldToken != "" {
		fields["instead_of"] = w.oldToken
	}
	if waitedS := now() - w.beganAt; waitedS > 1 {
		fields["waited"] = waitedS
	}
	return fields
}

// ask waits at one server, one long poll after another.
func (w *wait) ask(url string, isSent *bool) {
	defer delete(w.hung, url)
	if !w.unsure[url] {
		if w.successorOf == nil || config.Released {
			w.successorOf = w.describeCheckout(randomID(), 0)
		}
		w.requests[url] = w.successorOf
	}
	for !w.granted {
		fields, hasLeft := w.buildRequest(url, sliceS), false
		if w.retried[fields["id"]] && !config.Released {
			fields["retry"] = true
		}
		var got response
		ctx, cancel := context.WithCancel(w.ctx)
		done := w.spawn(func() { got = w.postJSON(ctx, url, "/v1/authorizations", fields, sliceS+readS, &hasLeft) })
		w.waitFor(forever, func() bool { return *done || hasLeft })
		if hasLeft {
			*isSent, w.unsure[url] = true, true
		}
		patienceS := hangS * float64(int(1)<<len(w.hung))
		isSilent := !w.hung[url] && !w.isPatient() && w.isHung(url, done, patienceS, patienceS)
		if isSilent {
			w.hung[url], w.retried[fields["id"]], w.successorOf = true, true, nil
			w.changed.Broadcast()
			record(func(r *Report) { r.Hedges++ })
		}
		for !*done && !w.isLost(url, done) {
		}
		isDone := *done
		if cancel(); !isDone || got.status == 0 || w.granted {
			if hasLeft {
				w.successorOf, w.retried[fields["id"]] = w.requests[url], true
			}
			return
		}
		delete(w.unsure, url)
		if got.status == 201 || got.status == 200 {
			w.acceptGrant(got, fields)
			return
		}
		var denial struct {
			result
			Waiting float64
		}
		json.Unmarshal(got.body, &denial) // an unreadable response has no code
		if got.status == 400 && fields["retry"] != nil {
			delete(w.retried, fields["id"])
			continue
		}
		if (got.status != 409 && got.status != 403) || denial.Code == "superseded" {
			record(func(r *Report) { r.Problems[denial.Code]++ })
			w.retryAfterS = denial.RetryAfter
			return
		}
		if now() < got.sentAt+sliceS/2 {
			w.lose("denied: " + denial.Code) // The library would give up too.
			return
		}
		w.periodS = min(max(periodS, denial.Waiting/requestsPerS), maxPeriodS)
	}
}

// isLost waits for one period, and returns whether the pool then lists the server as down.
func (w *wait) isLost(url string, done *bool) bool {
	if config.Released {
		return w.isHung(url, done, watchS, readS)
	}
	if w.waitFor(w.periodS*(0.8+0.4*rand.Float64()), func() bool { return *done }) {
		return false
	}
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	isAnswered, open := false, 0
	isOver := func() bool { return *done || isAnswered || open == 0 }
	next := w.walk(url, true, nil)
	for to := next(); to != "" && !*done && !isAnswered; to = next() {
		to := to
		open++
		w.spawn(func() {
			body := map[string]any{"tokens": []string{}, "servers_version": w.servers.Version}
			got := w.postJSON(ctx, to, "/v1/heartbeats", body, w.periodS, nil)
			var answer grant
			json.Unmarshal(got.body, &answer) // an unreadable response has no list
			w.updateServers(answer.Servers)
			isAnswered, open = isAnswered || got.status == 200, open-1
		})
		w.waitFor(min(w.periodS/3, maxSilenceS), isOver)
	}
	w.waitFor(forever, isOver)
	for _, server := range w.servers.List {
		if server.URL == url && server.State == "down" {
			return isAnswered && !*done
		}
	}
	return false
}

func (w *wait) isPatient() bool {
	hasWaited := w.oldToken != "" || now() >= w.beganAt+queuedS
	return hasWaited && !config.Released
}

// isHung returns whether a server responds neither to a request nor to a health check.
func (w *wait) isHung(url string, done *bool, quietS, timeoutS float64) bool {
	if w.waitFor(quietS, func() bool { return *done }) {
		return false
	}
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	lives := false
	checked := w.spawn(func() { lives = w.postJSON(ctx, url, "/healthz", nil, timeoutS, nil).status != 0 })
	w.waitFor(timeoutS, func() bool { return *done || *checked })
	return !lives && !*done
}

// acceptGrant takes a seat. If the wait has used up much of its ttl, it is renewed first.
func (w *wait) acceptGrant(got response, fields map[string]any) {
	record(func(r *Report) { r.Grants++ })
	grant, problem := w.readGrant(got, fields)
	w.unsure[got.url] = true
	if problem == "" && now() > got.sentAt+grant.TTL/3 {
		body := tokens(grant.Token)
		addNonce(body)
		renewal := w.postJSON(w.ctx, got.url, "/v1/heartbeats", body, readS, nil)
		if got.sentAt = renewal.sentAt; renewal.status != 200 {
			problem = "not confirmed"
		}
	}
	if w.granted {
		return
	}
	delete(w.unsure, got.url)
	if problem != "" {
		record(func(r *Report) { r.Problems[problem]++ })
		w.successorOf = nil
		w.spawn(func() { w.postJSON(context.Background(), got.url, "/v1/checkins", tokens(grant.Token), readS, nil) })
		return
	}
	w.granted, w.keptID, w.failures = true, fields["id"], 0
	w.takeSeat(grant, got)
}

// checkInOrphan repeats an abandoned request to learn whether it was granted, and returns the seat.
func (w *wait) checkInOrphan(url string) {
	for pauseS, patienceS := 1.0, hangS; pauseS <= 81; pauseS, patienceS = 3*pauseS, 3*patienceS {
		ctx, cancel := context.WithCancel(context.Background())
		var got response
		done := w.spawn(func() { got = w.postJSON(ctx, url, "/v1/authorizations", w.buildRequest(url, 0), readS, nil) })
		status := 0
		if !w.isHung(url, done, hangS, patienceS) {
			w.waitFor(forever, func() bool { return *done })
			status = got.status
		}
		cancel()
		if status == 200 || status == 201 {
			record(func(r *Report) { r.Orphans++ })
			var grant result
			json.Unmarshal(got.body, &grant) // without a token, the checkin does nothing
			status = w.postJSON(context.Background(), url, "/v1/checkins", tokens(grant.Token), readS, nil).status
		}
		if status != 0 && status != 429 && status != 503 {
			return
		}
		w.waitFor(pauseS, func() bool { return false })
	}
}

// postJSON sends `fields`, or a GET request if there are none. `hasLeft` is set when it is sent.
func (c *client) postJSON(ctx context.Context, url, path string, fields map[string]any, timeoutS float64, hasLeft *bool) response {
	var body []byte
	if fields != nil {
		body, _ = json.Marshal(fields)
	}
	claim := func() bool {
		if hasLeft != nil {
			c.Lock()
			defer c.Unlock()
			*hasLeft = ctx.Err() == nil
			c.changed.Broadcast()
			return *hasLeft
		}
		return true
	}
	return c.post(ctx, request{url: url, path: path, body: body, connectS: connectTimeoutS, readS: timeoutS, claim: claim})
}

func tokens(token string) map[string]any { return map[string]any{"tokens": []string{token}} }
