package dunlin

import (
	"cmp"
	"sync"
)

const keyspaceIDHeader = "Dunlin-Keyspace-Id"

// A pin keeps all requests of a call in one keyspace, even if its name is given to another one.
// Single reads and writes have none: a node finds a retried write in the renamed keyspace.
type pin struct {
	mu       sync.Mutex
	id       string
	requests int // those that were sent, except hello
}

// pinned returns the view of one call.
func (c *Client) pinned() *Client {
	if c.pin != nil {
		return c
	}
	view := *c
	view.pin = &pin{}
	return &view
}

// offer sets the id, unless there is one.
func (p *pin) offer(id string) {
	if p == nil {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.id = cmp.Or(p.id, id)
}

// use counts a request, and returns the id for it.
func (p *pin) use() string {
	if p == nil {
		return ""
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.requests++
	return p.id
}

// release handles keyspace_changed. It reports whether the call has done nothing, and starts over.
func (p *pin) release() bool {
	if p == nil {
		return false
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.requests > 1 {
		return false
	}
	p.id, p.requests = "", 0
	return true
}
