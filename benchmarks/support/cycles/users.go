package main

import (
	"fmt"
	"math/rand"
	"net"
	"sync/atomic"
	"time"
)

// User is the person and the program on whose behalf a seat is checked out.
type User struct {
	Name, Host, ClientID string
	PID                  int
	machine              Client    // with the pattern "machines"
	usedAt               time.Time // when that connection was last used
	busy                 atomic.Bool
}

// name returns the user's name. Without distinct users, every client is the same person.
func (u *User) name() string {
	if u == nil {
		return "ann"
	}
	return u.Name
}

// holder returns what other systems store about the holder of a seat.
func (u *User) holder(place Place) string {
	if u == nil {
		return fmt.Sprintf("ann@ws12/%d", place.Number)
	}
	return u.Name + "@" + u.Host + "/" + u.ClientID
}

// population hands out users. A user is in at most one cycle at a time, so no per-user limit can
// legitimately deny a checkout.
type population struct {
	users     []*User
	pattern   string
	servers   int
	unvisited []chan *User // by server, during `visitAll`
}

// newPopulation creates `count` users. With a count of 0, every client is the same user.
func newPopulation(count int, pattern string, servers, connections int) (*population, error) {
	if pattern != "random" && pattern != "sticky" && pattern != "new" && pattern != "machines" {
		return nil, fmt.Errorf("unknown pattern %q", pattern)
	}
	if count != 0 && count < connections+servers {
		return nil, fmt.Errorf("%d connections need at least %d users", connections, connections+servers)
	}
	p := &population{pattern: pattern, servers: servers}
	random := rand.New(rand.NewSource(1)) // The users are the same in every run.
	for number := 0; number < count; number++ {
		p.users = append(p.users, newUser(fmt.Sprintf("%05d", number), random))
	}
	return p, nil
}

// maxIdle is half the time after which the shipped proxy files close an idle connection.
const maxIdle = time.Minute

// connect gives each user a connection from a loopback address of their own, or replaces an idle one.
func (p *population) connect(dial func(Place) (Client, error), place Place) {
	const atOnce = 32
	slots := make(chan bool, atOnce)
	for number, user := range p.users {
		if time.Since(user.usedAt) < maxIdle {
			continue
		}
		if user.machine != nil {
			user.machine.(*licraft).connection.Close()
		}
		user.usedAt = time.Now()
		place.Source = &net.TCPAddr{IP: net.IPv4(127, 1, byte(number/250), byte(1+number%250))}
		place.Random = rand.New(rand.NewSource(rand.Int63() ^ time.Now().UnixNano()))
		slots <- true
		go func(user *User, place Place) {
			var err error
			if user.machine, err = dial(place); err == nil {
				// A proxy soon closes a connection that has not sent its first request.
				_, err = user.machine.(*licraft).post("/v1/heartbeats", `{"tokens":[]}`)
			}
			if err != nil {
				fail(err)
			}
			<-slots
		}(user, place)
	}
	for waited := 0; waited < atOnce; waited++ {
		slots <- true
	}
}

// machines is a Client that sends each user's requests over that user's own connection.
type machines struct{ Client }

func (m *machines) Take(user *User) (bool, error) {
	m.Client, user.usedAt = user.machine, time.Now()
	return m.Client.Take(user)
}

// visitAll runs a load in which `acquire` returns every user once, and then nil.
func (p *population) visitAll(load func()) {
	for server := 0; server < p.servers; server++ {
		users := make(chan *User, len(p.users))
		for number := server; number < len(p.users); number += p.servers {
			users <- p.users[number]
		}
		close(users)
		p.unvisited = append(p.unvisited, users)
	}
	load()
	p.unvisited = nil
}

// acquire returns the user for a client's next cycle, or nil if there are no distinct users.
func (p *population) acquire(place Place) *User {
	if len(p.users) == 0 {
		return nil
	}
	if p.unvisited != nil {
		return <-p.unvisited[place.Number%p.servers]
	}
	if p.pattern == "new" {
		return newUser(fmt.Sprintf("%016x", place.Random.Uint64()), place.Random)
	}
	for {
		number := place.Random.Intn(len(p.users))
		if p.pattern == "sticky" && number%p.servers != place.Number%p.servers {
			continue
		}
		if user := p.users[number]; user.busy.CompareAndSwap(false, true) {
			return user
		}
	}
}

// release makes a user available to other clients again.
func (p *population) release(user *User) {
	if user != nil {
		user.busy.Store(false)
	}
}

func newUser(suffix string, random *rand.Rand) *User {
	return &User{Name: "user" + suffix, Host: "ws" + suffix, ClientID: uuid(random), PID: 10_000 + random.Intn(20_000)}
}

// uuid returns a random UUID in its usual text form.
func uuid(random *rand.Rand) string {
	high, low := random.Uint64(), random.Uint64()
	return fmt.Sprintf("%08x-%04x-4%03x-8%03x-%012x", high>>32, high>>16&0xffff, high&0xfff, low>>52, low&(1<<48-1))
}
