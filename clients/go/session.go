package dunlin

import "sync/atomic"

type session struct {
	busy  chan struct{}
	token atomic.Pointer[string]
	// Whether the token may have versions that the clock has not observed. Guarded by busy.
	needsHello bool
}

// Session returns a view that reads its own writes through any node. Pass "" for a new session, or
// a [Client.SessionToken] to resume one. A session runs one call at a time, by default at the level
// "session".
func (c *Client) Session(token string) *Client {
	view := c.At("")
	view.session = &session{busy: make(chan struct{}, 1), needsHello: token != ""}
	view.session.token.Store(&token)
	return view
}

// SessionToken returns the token that covers the session's calls so far, or "" if there is none.
func (c *Client) SessionToken() string {
	if c.session == nil {
		return ""
	}
	return *c.session.token.Load()
}

// sessionless returns the view of one lock or watch, whose work must not wait for a
// session.
func (c *Client) sessionless() *Client {
	view := c.pinned().At("")
	view.session = nil
	return view
}

func (s *session) advance(token string) {
	if s != nil && token != "" {
		s.token.Store(&token)
	}
}
