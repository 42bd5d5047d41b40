package dunlin

import (
	"bufio"
	"cmp"
	"encoding/json"
	"io"
	"strings"
	"time"
)

const (
	heartbeat  = time.Second
	maxSilence = 3 * heartbeat
	// maxEventBytes fits a value of 256 KiB with every byte escaped.
	maxEventBytes = 4 << 20
)

// An eventStream reads the Server-Sent Events of one connection.
type eventStream struct {
	res   *response
	lines *bufio.Scanner
	node  int
}

type event struct {
	name, id string
	data     itemReply
}

// openEvents starts a watch at a node, and returns the id of its first event, "ready".
func (k *call) openEvents(r *request) (*eventStream, string, *failure) {
	res, f := k.send(r)
	if f != nil {
		return nil, "", f
	}
	if !res.hasType("text/event-stream") {
		res.close()
		return nil, "", res.foreign()
	}
	s := &eventStream{res, bufio.NewScanner(res), k.node}
	s.lines.Buffer(nil, maxEventBytes)
	first, f := s.next()
	if f == nil && first.name != "ready" {
		f = res.foreign()
	}
	if f != nil {
		res.close()
		return nil, "", f
	}
	return s, first.id, nil
}

func (s *eventStream) next() (e event, _ *failure) {
	var data string
	for size := 0; size < maxEventBytes && s.lines.Scan(); {
		line := s.lines.Text()
		size += len(line) + 1
		name, value, _ := strings.Cut(line, ":")
		switch value = strings.TrimPrefix(value, " "); {
		case name == "event":
			e.name = value
		case name == "id":
			e.id = value
		case name == "data":
			data = value
		case line == "" && e.name != "":
			s.res.watchdog.restart(maxSilence)
			if json.Unmarshal([]byte(data), &e.data) != nil {
				return e, s.res.foreign()
			}
			if e.name == "failure" {
				return e, e.data.failure(false)
			}
			return e, nil
		}
	}
	return e, s.res.incomplete(cmp.Or(s.lines.Err(), io.EOF))
}
