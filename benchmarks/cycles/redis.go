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

// redis checks out a seat with a script, and checks it in with a command.
type redis struct {
	connection     net.Conn
	answers        *bufio.Reader
	take, giveBack string
}

func dialRedis(place Place) (Client, error) {
	connection, err := net.Dial("tcp", place.Address)
	if err != nil {
		return nil, err
	}
	r := &redis{connection: connection, answers: bufio.NewReader(connection)}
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
	text := fmt.Sprintf("*%d\r\n", len(words))
	for _, word := range words {
		text += fmt.Sprintf("$%d\r\n%s\r\n", len(word), word)
	}
	return text
}
