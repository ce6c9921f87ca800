package main

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"strconv"
	"strings"
)

// seats is the number of seats of the feature in every system.
const seats = 1000

// A seat is a member of a sorted set, with its expiry time as the score.
const takeScript = `local now = tonumber(redis.call('TIME')[1])
redis.call('ZREMRANGEBYSCORE', KEYS[1], '-inf', now)
if redis.call('ZCARD', KEYS[1]) >= tonumber(ARGV[2]) then return 0 end
return redis.call('ZADD', KEYS[1], now + 60, ARGV[1])`

// With a per-user limit, the seat is also a member of the user's own sorted set, KEYS[2].
const (
	takeLimitedScript = `local now = tonumber(redis.call('TIME')[1])
for i = 1, 2 do
  redis.call('ZREMRANGEBYSCORE', KEYS[i], '-inf', now)
  if redis.call('ZCARD', KEYS[i]) >= tonumber(ARGV[i + 1]) then return 0 end
end
redis.call('ZADD', KEYS[2], now + 60, ARGV[1])
return redis.call('ZADD', KEYS[1], now + 60, ARGV[1])`
	giveLimitedScript = `redis.call('ZREM', KEYS[2], ARGV[1])
return redis.call('ZREM', KEYS[1], ARGV[1])`
)

// redis checks out a seat with a script, and checks it in with a command.
type redis struct {
	connection     net.Conn
	answers        *bufio.Reader
	take, giveBack string
}

func dialRedis(place Place) (Client, error) {
	connection, err := place.connect()
	if err != nil {
		return nil, err
	}
	r := &redis{connection: connection, answers: bufio.NewReader(connection)}
	if place.Token != "" {
		if _, err := r.ask(command("AUTH", place.Token)); err != nil {
			return nil, err
		}
	}
	if place.Limit > 0 {
		return newLimitedRedis(r, place)
	}
	script, err := r.ask(command("SCRIPT", "LOAD", takeScript))
	if err != nil {
		return nil, err
	}
	holder := fmt.Sprintf("ann@ws12/%d", place.Number)
	r.take = command("EVALSHA", script, "1", "cad", holder, strconv.Itoa(seats))
	r.giveBack = command("ZREM", "cad", holder)
	return r, nil
}

func (r *redis) Take(*User) (bool, error) {
	answer, err := r.ask(r.take)
	return answer == "1", err
}

func (r *redis) Give() error {
	answer, err := r.ask(r.giveBack)
	if err == nil && answer != "1" {
		err = fmt.Errorf("the seat was lost: %q", answer)
	}
	return err
}

// limitedRedis also enforces a per-user limit, with one script for a checkout and one for a checkin.
type limitedRedis struct {
	*redis
	place            Place
	takeSHA, giveSHA string
}

func newLimitedRedis(r *redis, place Place) (Client, error) {
	take, err := r.ask(command("SCRIPT", "LOAD", takeLimitedScript))
	if err != nil {
		return nil, err
	}
	give, err := r.ask(command("SCRIPT", "LOAD", giveLimitedScript))
	return &limitedRedis{r, place, take, give}, err
}

func (r *limitedRedis) Take(user *User) (bool, error) {
	own, holder := "cad/"+user.name(), user.holder(r.place)
	r.take = command("EVALSHA", r.takeSHA, "2", "cad", own, holder, strconv.Itoa(seats), strconv.Itoa(r.place.Limit))
	r.giveBack = command("EVALSHA", r.giveSHA, "2", "cad", own, holder)
	return r.redis.Take(user)
}

// ask sends a command and reads the reply: an integer, a status or a string.
func (r *redis) ask(command string) (string, error) {
	if _, err := io.WriteString(r.connection, command); err != nil {
		return "", err
	}
	line, err := r.line()
	if err != nil || line == "" {
		return "", err
	}
	switch line[0] {
	case '-':
		return "", fmt.Errorf("redis answered %s", line)
	case '$':
		return r.line()
	}
	return line[1:], nil
}

func (r *redis) line() (string, error) {
	line, err := r.answers.ReadString('\n')
	return strings.TrimRight(line, "\r\n"), err
}

func command(words ...string) string {
	text := append(make([]byte, 0, 256), "*"+strconv.Itoa(len(words))+"\r\n"...)
	for _, word := range words {
		text = strconv.AppendInt(append(text, '$'), int64(len(word)), 10)
		text = append(append(append(text, "\r\n"...), word...), "\r\n"...)
	}
	return string(text)
}
