// SPDX-License-Identifier: Apache-2.0
// SPDX-FileCopyrightText: The licraft maintainers

// Package licraft checks out seats from a licraft floating-license pool and keeps them renewed.
package licraft

/*
#cgo linux,amd64 LDFLAGS: ${SRCDIR}/linux-x64.a -ldl
#cgo linux,arm64 LDFLAGS: ${SRCDIR}/linux-arm64.a -ldl
#cgo darwin,amd64 LDFLAGS: ${SRCDIR}/osx-x64.a
#cgo darwin,arm64 LDFLAGS: ${SRCDIR}/osx-arm64.a
#cgo windows,amd64 LDFLAGS: ${SRCDIR}/licraft.dll

#include "licraft.h"
#include <stdbool.h>

// Handles are numbers. Pass them as uintptr_t, so that Go's GC does not treat them as pointers.
#define H(handle) ((void *)(handle))
static uintptr_t new_client(void) { return (uintptr_t)licraft_new(); }
static void set(uintptr_t client, char *name, char *value) { licraft_set(H(client), name, value); }
static uintptr_t request(uintptr_t client, char *features, char *alternatives, int32_t count, char *version, char *options, int64_t wait_ms) {
	return (uintptr_t)licraft_request_any(H(client), features, alternatives, count, version, options, wait_ms, 0);
}
static licraft_report take_offline(uintptr_t client, char *feature, int32_t count, char *version, char *options, int64_t seconds) {
	licraft_report result = {sizeof result};
	return licraft_offline_take(H(client), feature, count, version, options, seconds, &result), result;
}
static licraft_report return_offline(uintptr_t client, char *feature) {
	licraft_report result = {sizeof result};
	return licraft_offline_return(H(client), feature, &result), result;
}
static licraft_report activate(uintptr_t client, char *feature, char *key, char *url) {
	licraft_report result = {sizeof result};
	return licraft_activate(H(client), feature, key, url, &result), result;
}
static licraft_report deactivate(uintptr_t client, char *feature) {
	licraft_report result = {sizeof result};
	return licraft_deactivate(H(client), feature, &result), result;
}
static licraft_report next(uintptr_t client, int64_t wait_ms) {
	licraft_report news = {sizeof news};
	return licraft_next(H(client), wait_ms, &news), news;
}
static licraft_report look(uintptr_t seat, int64_t wait_ms) {
	licraft_report now = {sizeof now};
	return licraft_held(H(seat), wait_ms, &now), now;
}
static int32_t text(uintptr_t seat, char *feature, char *name, char *into, int32_t size) {
	return licraft_text(H(seat), feature, name, into, size);
}
static int32_t paid(uintptr_t seat, char *feature, char *into, int32_t size) {
	return licraft_paid(H(seat), feature, into, size);
}
static void idle(uintptr_t seat, bool idle) { licraft_idle(H(seat), idle); }
static void finish(uintptr_t client, uintptr_t seat) { licraft_release(H(seat)), licraft_close(H(client)); }
*/
import "C"

import (
	"context"
	"os"
	"path/filepath"
	"sort"
	"strings"
	"time"
	"unsafe"
)

// TrustAnyServer can be passed as the vendor key to skip license verification. Any server, even
// `licraft demo`, can then unlock the application.
const TrustAnyServer = "trust any server"

// Code is a machine-readable error code.
type Code int

// The error codes, in the same order as in licraft.h.
const (
	NoSeats Code = iota + 1
	UnknownFeature
	NotLicensed
	NotAuthorized
	NotProved
	Invalid
	Unavailable
	Denied
	Lost
	Failed
)

// Error is the reason that a checkout failed or a seat was lost.
type Error struct {
	Code Code
	Text string
}

func (e *Error) Error() string { return e.Text }

// Is reports whether target is the sentinel error for e's code.
func (e *Error) Is(target error) bool { return target == sentinel(e.Code) }

type sentinel Code

func (s sentinel) Error() string {
	return "licraft: " + [...]string{
		"no free seats", "unknown feature", "not licensed", "not authorized", "license not proved",
		"invalid argument", "no server available", "request denied", "seat lost", "local failure",
	}[s-1]
}

// Sentinel errors for errors.Is, one for each Code.
var (
	ErrNoSeats        error = sentinel(NoSeats)
	ErrUnknownFeature error = sentinel(UnknownFeature)
	ErrNotLicensed    error = sentinel(NotLicensed)
	ErrNotAuthorized  error = sentinel(NotAuthorized)
	ErrNotProved      error = sentinel(NotProved)
	ErrInvalid        error = sentinel(Invalid)
	ErrUnavailable    error = sentinel(Unavailable)
	ErrDenied         error = sentinel(Denied)
	ErrLost           error = sentinel(Lost)
	ErrFailed         error = sentinel(Failed)
)

// Options holds the optional arguments of Checkout, TakeOffline and ReturnOffline.
type Options struct {
	Count     int32                    // seats per feature; 0 means 1
	Wait      time.Duration            // how long to wait for free seats or a server
	Version   string                   // the application's version
	Settings  map[string]string        // servers, token, license, ca_file, proxy, grace, app, user, host, project, display
	OnQueued  func(place int)          // called when the queue position changes
	OnWarning func(left time.Duration) // the seat expires after left unless renewed; runs on another goroutine
	OnResumed func()                   // the warning no longer applies; runs after OnWarning returns
	OnAsked   func(text string)        // another user wants the seat, which remains valid; show the text

	// The CA certificate expires within 30 days: show or log the text. Called at most once a day.
	OnCAExpiring func(text string)

	// Accept only seats whose license code has these options, such as {"edition": "pro"}.
	LicenseOptions map[string]string

	// Further features that Checkout accepts, in order of preference. See Seat.Feature.
	Alternatives []string
}

// FeatureCount is a number of units of a counted feature.
type FeatureCount struct {
	Feature string
	Count   int
}

func (with *Options) withDefaults() Options {
	o := Options{}
	if with != nil {
		o = *with
	}
	if o.Count == 0 {
		o.Count = 1
	}
	if o.Wait < 0 {
		o.Wait = 0
	}
	return o
}

// open creates a client, which the caller must pass to C.finish.
func (o Options) open(key string) C.uintptr_t {
	client := C.new_client()
	if key != TrustAnyServer {
		C.set(client, text("vendor_key"), text(key))
	}
	if os.Getenv("LICRAFT_APP") == "" && len(os.Args) > 0 {
		C.set(client, text("app"), text(filepath.Base(os.Args[0])))
	}
	for name, value := range o.Settings {
		C.set(client, text(name), text(value))
	}
	return client
}

// optionLines returns the license options as the lines that the C library expects.
func (o Options) optionLines() (*C.char, error) {
	var lines []string
	for name, value := range o.LicenseOptions {
		if strings.Contains(name, "=") || strings.ContainsAny(name+value, "\n\x00") {
			return nil, &Error{Invalid, "a license option cannot contain a newline or NUL, or `=` in its name"}
		}
		lines = append(lines, name+"="+value)
	}
	sort.Strings(lines)
	return optional(strings.Join(lines, "\n")), nil
}

// TakeOffline checks out seats of one feature for offline use on this machine, and returns the time
// until they expire. A duration of 0 selects the pool's default. Checkout then needs no server.
func TakeOffline(feature, key string, duration time.Duration, with *Options) (time.Duration, error) {
	o := with.withDefaults()
	lines, err := o.optionLines()
	if err != nil {
		return 0, err
	}
	seconds := duration / time.Second
	if seconds == 0 && duration != 0 {
		return 0, &Error{Invalid, "the duration must be 0 or at least one second"}
	}
	client := o.open(key)
	defer C.finish(client, 0)
	result := C.take_offline(client, text(feature), C.int32_t(o.Count), optional(o.Version), lines, C.int64_t(seconds))
	if result.code != 0 {
		return 0, failure(result)
	}
	return time.Duration(result.left_ms) * time.Millisecond, nil
}

// ReturnOffline returns this machine's offline seats of a feature to the pool. It fails if there are
// none, or if a program is using them. Of the options, only Settings applies.
func ReturnOffline(feature string, with *Options) error {
	client := with.withDefaults().open(TrustAnyServer)
	defer C.finish(client, 0)
	if result := C.return_offline(client, text(feature)); result.code != 0 {
		return failure(result)
	}
	return nil
}

// Activate activates this machine with a key that the user has pasted, at the vendor's service at
// url. Checkout then needs no server. Of the options, only Settings applies.
func Activate(feature, key, activationKey, url string, with *Options) error {
	client := with.withDefaults().open(key)
	defer C.finish(client, 0)
	if result := C.activate(client, text(feature), text(activationKey), text(url)); result.code != 0 {
		return failure(result)
	}
	return nil
}

// Deactivate releases this machine, so that its activation key works on another one.
func Deactivate(feature string, with *Options) error {
	client := with.withDefaults().open(TrustAnyServer)
	defer C.finish(client, 0)
	if result := C.deactivate(client, text(feature)); result.code != 0 {
		return failure(result)
	}
	return nil
}

// MachineID returns this machine's ID, which the vendor needs to issue a node-locked license.
func MachineID() string {
	var id [C.LICRAFT_MACHINE_ID_SIZE]C.char
	C.licraft_machine_id(&id[0], C.int32_t(len(id)))
	return C.GoString(&id[0])
}

// Seat represents checked-out seats, held until Close. It is safe for concurrent use.
type Seat struct {
	client, seat C.uintptr_t
	ctx          context.Context
	end          func(cause error)
}

// Checkout checks out seats of one feature, or of several ("cad,sim=2"). The key is the contents of
// vendor.pub, and the options may be nil. Canceling ctx aborts the wait, but has no effect once
// Checkout has returned a seat.
func Checkout(ctx context.Context, feature, key string, with *Options) (*Seat, error) {
	o := with.withDefaults()
	lines, err := o.optionLines()
	if err != nil {
		return nil, err
	}
	s := &Seat{client: o.open(key)}
	s.ctx, s.end = newContext()
	alternatives := optional(strings.Join(o.Alternatives, ","))
	s.seat = C.request(s.client, text(feature), alternatives, C.int32_t(o.Count), optional(o.Version), lines, C.int64_t(o.Wait.Milliseconds()))
	if err := s.await(ctx, o); err != nil {
		s.Close()
		return nil, err
	}
	go s.listen(o)
	return s, nil
}

func (s *Seat) await(ctx context.Context, o Options) error {
	if s.seat == 0 {
		return &Error{Failed, "no memory for a request"}
	}
	for ctx.Err() == nil {
		switch news := C.next(s.client, 100); {
		case news.code != 0:
			return failure(news)
		case news.event != C.LICRAFT_NOTHING && news.event != C.LICRAFT_QUEUED:
			return nil
		case news.place > 0 && o.OnQueued != nil:
			o.OnQueued(int(news.place))
		}
	}
	return ctx.Err()
}

func (s *Seat) listen(o Options) {
	// Run callbacks on other goroutines, so that a slow one cannot delay canceling the context.
	told := make(chan struct{})
	close(told)
	tell := func(call func()) {
		before, done := told, make(chan struct{})
		told = done
		go func() { <-before; call(); close(done) }()
	}
	for {
		switch news := C.next(s.client, -1); {
		case news.event == C.LICRAFT_ENDED:
			s.end(failure(news))
			return
		case news.event == C.LICRAFT_CLOSED:
			s.end(nil)
			return
		case news.event == C.LICRAFT_WARNING && o.OnWarning != nil:
			tell(func() { o.OnWarning(time.Duration(news.left_ms) * time.Millisecond) })
		case news.event == C.LICRAFT_RESUMED && o.OnResumed != nil:
			tell(o.OnResumed)
		case news.event == C.LICRAFT_ASKED && o.OnAsked != nil:
			go o.OnAsked(C.GoString(&news.text[0]))
		case news.event == C.LICRAFT_CA_EXPIRING && o.OnCAExpiring != nil:
			go o.OnCAExpiring(C.GoString(&news.text[0]))
		}
	}
}

// Context returns a context that is canceled when the seat is lost permanently or closed. Ensure
// returns the reason for a loss, and so does context.Cause with Go 1.20 or newer.
func (s *Seat) Context() context.Context { return s.ctx }

// Valid reports whether the seat may be used. It blocks only while the seat is being reacquired,
// as after the machine was suspended.
func (s *Seat) Valid() bool { return C.look(s.seat, -1).held != 0 }

// Ensure returns an *Error with the reason if the seat is not valid.
func (s *Seat) Ensure() error {
	if now := C.look(s.seat, -1); now.held == 0 {
		return failure(now)
	}
	return nil
}

// Remaining returns how long the seat stays valid if it cannot be renewed. It never blocks.
func (s *Seat) Remaining() time.Duration {
	return time.Duration(C.look(s.seat, 0).left_ms) * time.Millisecond
}

// Server returns the name of the server that holds the checkout.
func (s *Seat) Server() string {
	now := C.look(s.seat, 0)
	return C.GoString(&now.server[0])
}

// Feature returns the feature that was granted, which may be one of the alternatives.
func (s *Seat) Feature() string { return s.Text("feature", "") }

// LicenseModel returns where the seat comes from: "trial", "node-locked", "offline" or "pool".
func (s *Seat) LicenseModel() string { return s.Text("model", "") }

// Paid returns the units that the seat has cost, and whether it was paid with another feature at all.
// The feature selects one feature of a multi-feature checkout, or is "".
func (s *Seat) Paid(feature string) (FeatureCount, bool) {
	var name [C.LICRAFT_FEATURE_SIZE]C.char
	units := C.paid(s.seat, optional(feature), &name[0], C.int32_t(len(name)))
	if units < 0 {
		return FeatureCount{}, false
	}
	return FeatureCount{C.GoString(&name[0]), int(units)}, true
}

// Text returns a property of the seat, or "" if it is not set. The name is "id", "version",
// "expires", "options", "option.NAME", "until", "ca_warning" or "renewal_problem".
// The feature selects one feature of a multi-feature checkout, or is "".
func (s *Seat) Text(name, feature string) string {
	for into := make([]C.char, 256); ; into = make([]C.char, 2*len(into)) {
		if int(C.text(s.seat, optional(feature), text(name), &into[0], C.int32_t(len(into)))) < len(into) {
			return C.GoString(&into[0])
		}
	}
}

// Idle marks the seat as idle or as in use again. The pool may reclaim idle seats.
func (s *Seat) Idle(idle bool) { C.idle(s.seat, C.bool(idle)) }

// Close checks in the seats, within about 3 s. It always returns nil.
func (s *Seat) Close() error {
	s.end(nil)
	C.finish(s.client, s.seat)
	return nil
}

func failure(why C.licraft_report) error { return &Error{Code(why.code), C.GoString(&why.text[0])} }

func text(s string) *C.char { return (*C.char)(unsafe.Pointer(&[]byte(s + "\x00")[0])) }

func optional(s string) *C.char {
	if s == "" {
		return nil
	}
	return text(s)
}
