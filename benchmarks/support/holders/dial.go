package main

// Connection attempts. Thousands of clients that retry a dead or overloaded server would take the
// CPU from the surviving servers, so attempts that are bound to fail are not really made.

import (
	"context"
	"errors"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

const (
	// After one refusal, other clients assume the same result for this long.
	refusedForS = 1.0
	// With this many attempts unanswered, the server's accept queue is full, and it would ignore
	// further ones. Those wait as if it had, until the kernel would retransmit.
	maxUnanswered  = 32
	retransmitTime = time.Second
)

type target struct {
	unanswered atomic.Int32
	refusedAt  atomic.Value // float64
}

var targets sync.Map // URL -> *target

func hostOf(url string) string { return url[strings.Index(url, "//")+2:] }

func findTarget(url string) *target {
	found, known := targets.Load(url)
	if !known {
		found, _ = targets.LoadOrStore(url, &target{})
	}
	return found.(*target)
}

func (t *target) refuses() bool {
	at, known := t.refusedAt.Load().(float64)
	return known && now() < at+refusedForS
}

// skipHopelessAttempt treats a heartbeat as failed if no server would accept a connection for it.
func (c *client) skipHopelessAttempt() bool {
	for _, server := range c.servers.List {
		t := findTarget(server.URL)
		if c.transport.isConnectedTo(server.URL) || !(t.refuses() || t.unanswered.Load() >= maxUnanswered) {
			return false
		}
	}
	c.failures++
	c.dueAt = now() + (hedgeS+connectTimeoutS)*c.connectFactor + retryDelay(c.failures, c.ttlS)
	return true
}

func dial(ctx context.Context, dialer *net.Dialer, url string) (net.Conn, error) {
	t := findTarget(url)
	if t.refuses() {
		return nil, syscall.ECONNREFUSED
	}
	for t.unanswered.Load() >= maxUnanswered {
		select {
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-time.After(retransmitTime):
		}
	}
	// A connection over loopback is answered at once or not at all.
	var isCounted atomic.Bool
	silence := time.AfterFunc(100*time.Millisecond, func() {
		if isCounted.CompareAndSwap(false, true) {
			t.unanswered.Add(1)
		}
	})
	socket, err := dialer.DialContext(ctx, "tcp", hostOf(url))
	if silence.Stop(); !isCounted.CompareAndSwap(false, true) {
		t.unanswered.Add(-1)
	}
	if errors.Is(err, syscall.ECONNREFUSED) {
		t.refusedAt.Store(now())
	}
	return socket, err
}
