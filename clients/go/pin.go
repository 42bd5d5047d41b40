package dunlin

import (
	"cmp"
	"slices"
	"sync"
)

const keyspaceIDHeader = "Dunlin-Keyspace-Id"

// A pin keeps all requests of a call in one keyspace, even if its name is given to another one.
// Single reads and writes have none: a node finds a retried write in the renamed keyspace.
type pin struct {
	mu       sync.Mutex
	id       string
	requests int      // those that were sent, except hello
	unpinned []string // the write ids that are sent without the pin, to find out their keyspace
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
func (p *pin) use(writeID string) string {
	if p == nil {
		return ""
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.requests++
	if slices.Contains(p.unpinned, writeID) {
		return ""
	}
	return p.id
}

// release handles keyspace_changed, and reports whether to send the call's only request again.
// Its writes are then sent without the pin, and a read starts over.
func (p *pin) release(writeIDs ...string) bool {
	if p == nil {
		return false
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.requests > 1 {
		return false
	}
	if p.unpinned = writeIDs; len(writeIDs) == 0 {
		p.id, p.requests = "", 0
	}
	return true
}

// follow moves the pin to the keyspace that has decided an unpinned write.
func (p *pin) follow(writeID, id string, needsNewID bool) {
	if p == nil {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	// If one write needs a new id, another may still be found in the renamed keyspace.
	if slices.Contains(p.unpinned, writeID) && (!needsNewID || len(p.unpinned) == 1) {
		p.id = cmp.Or(id, p.id)
	}
}

// reset lets a call that has had no effect start over.
func (p *pin) reset() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.id, p.requests = "", 0
}
