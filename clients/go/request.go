package dunlin

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"strings"
	"sync/atomic"
	"time"
)

const (
	clockHeader   = "Dunlin-Clock"
	sessionHeader = "X-Dunlin-Session"
	// maxGrace is how long a response may arrive after the node's own timeout.
	maxGrace = 250 * time.Millisecond
)

var errSilent = errors.New("the node has timed out")

type request struct {
	method  string
	path    string
	query   url.Values
	header  http.Header
	body    []byte
	stream  *uploadBody // instead of body
	writes  bool
	session *session
	wait    time.Duration // how long the node may block, on top of its timeout
}

func (c *Client) request(method, route, suffix string) *request {
	return &request{
		method: method,
		path:   "/v1/" + route + "/" + escape(c.keyspace) + suffix,
		query:  url.Values{},
		header: http.Header{},
	}
}

// kvRequest returns a request with the client's level and session.
func (c *Client) kvRequest(method, suffix string) *request {
	route := "kv"
	if c.kind != "" {
		route, suffix = c.kind+"s", "/"+escape(c.name)+suffix
	}
	r := c.request(method, route, suffix)
	if r.session = c.session; r.session != nil {
		r.set("consistency", "session")
	}
	r.set("consistency", string(c.level))
	return r
}

// set sets a query parameter, unless it is empty.
func (r *request) set(name, value string) {
	if value != "" {
		r.query.Set(name, value)
	}
}

func (r *request) setJSON(body []byte) {
	r.body = body
	r.header.Set("Content-Type", "application/json")
}

// send makes one HTTP request. The caller must close a successful response.
func (k *call) send(r *request) (_ *response, f *failure) {
	c := k.client
	left := time.Until(k.deadline)
	grace := min(maxGrace, k.attemptTime/2, left/10)
	timeout := max(min(k.attemptTime, left-grace), time.Millisecond)
	if r.stream != nil {
		timeout = min(c.timeout, maxAttempt)
	}
	r.set("timeout", millis(timeout))
	req, err := c.httpRequest(k.node, r)
	if err != nil {
		return nil, &failure{err: ErrInvalidArgument.with("%w", err)}
	}
	writeID := r.query.Get("write_id")
	if !strings.HasPrefix(r.path, "/v1/hello/") {
		if id := c.pin.use(writeID); id != "" {
			req.Header.Set(keyspaceIDHeader, id)
		}
	}
	if c.traceparent != nil {
		if parent := c.traceparent(k.ctx); parent != "" && isToken(parent) {
			req.Header.Set("Traceparent", parent)
		}
	}

	ctx, cancel := c.bind(k.ctx)
	res := &response{ctx: ctx, cancel: cancel, url: c.urls[k.node], writes: r.writes}
	if c.onAttempt != nil {
		defer func(started time.Time) { k.report(r, res, f, time.Since(started)) }(time.Now())
	}
	res.watchdog = newWatchdog(timeout+grace+r.wait, func() { cancel(errSilent) })
	if r.stream != nil {
		req.Body = io.NopCloser(res.watchdog.sending(r.stream))
	} else if len(r.body) > maxPlainBytes {
		req.Body = io.NopCloser(res.watchdog.sending(req.Body))
	}
	var connected atomic.Bool
	trace := &httptrace.ClientTrace{GotConn: func(httptrace.GotConnInfo) { connected.Store(true) }}
	req = req.WithContext(httptrace.WithClientTrace(ctx, trace))
	// Unlike an http.Client, a transport never follows redirects.
	res.Response, err = c.transports[k.node].RoundTrip(req)
	res.watchdog.endSending()
	if err != nil {
		defer cancel(nil)
		if ctx.Err() != nil && k.ctx.Err() != context.Canceled {
			// A balancer that has forgotten one connection has probably forgotten them all.
			c.transports[k.node].CloseIdleConnections()
		}
		return nil, res.missing(err, connected.Load())
	}
	c.clock.observe(c.keyspace, headerInt(res.Header, clockHeader))
	r.session.advance(res.Header.Get(sessionHeader))
	if id := res.Header.Get(keyspaceIDHeader); id != "" {
		c.keyspaceIDs.Store(c.keyspace, id)
		c.pin.offer(id)
	}
	if res.StatusCode/100 == 2 {
		// The response to a large put does not name the keyspace that has applied it.
		if r.method != http.MethodPut || len(r.body) <= maxPlainBytes {
			c.pin.follow(writeID, res.Header.Get(keyspaceIDHeader), false)
		}
		return res, nil
	}
	defer res.close()
	if f = res.refusal(); f.settled {
		c.pin.follow(writeID, res.Header.Get(keyspaceIDHeader), f.retry == "new")
	}
	if f.keyspaceChanged {
		// The writes of a batch must be recalled first.
		isBatchOfWrites := writeID == "" && r.query.Has("elapsed_millis")
		if c.clock.forget(c.keyspace); !isBatchOfWrites && c.pin.release(r.query["write_id"]...) {
			f.retry = "same"
		}
	}
	return nil, f
}

func (k *call) report(r *request, res *response, f *failure, took time.Duration) {
	a := Attempt{URL: res.url, Method: r.method, Path: r.path, Retries: k.failures, Duration: took}
	if res.Response != nil {
		a.Status = res.StatusCode
	}
	if f != nil {
		a.Err = f.err
	}
	k.client.onAttempt(k.ctx, a)
}

// A reply is the JSON of a successful response.
type reply interface {
	// valid reports whether it has the fields that a node would send.
	valid() bool
}

// fetch sends a request, and decodes a JSON response of up to maxBytes.
func fetch[T reply](k *call, r *request, maxBytes int64) (body T, res *response, f *failure) {
	if res, f = k.send(r); f != nil {
		return body, nil, f
	}
	defer res.close()
	if f = res.decode("application/json", &body, maxBytes); f == nil && !body.valid() {
		f = res.foreign()
	}
	return body, res, f
}

func (c *Client) httpRequest(node int, r *request) (*http.Request, error) {
	address := c.urls[node] + r.path + "?" + r.query.Encode()
	req, err := http.NewRequest(r.method, address, bytes.NewReader(r.body))
	if err != nil {
		return nil, err
	}
	req.Header = r.header.Clone()
	if r.stream != nil {
		req.ContentLength, req.GetBody = -1, nil
	}
	if r.stream != nil || len(r.body) > maxPlainBytes {
		// Otherwise an early refusal can be lost in a connection reset.
		req.Header.Set("Expect", "100-continue")
	}
	if c.token != "" {
		req.Header.Set("Authorization", "Bearer "+c.token)
	}
	if r.session != nil {
		token := cmp.Or(c.SessionToken(), "new")
		if !isToken(token) {
			return nil, errors.New("the session token is damaged: pass on SessionToken unchanged")
		}
		req.Header.Set(sessionHeader, token)
	}
	return req, nil
}

// missing classifies a request that got no response.
func (r *response) missing(err error, connected bool) *failure {
	var op *net.OpError
	alert := errors.As(err, &op) && op.Op == "remote error"
	switch {
	// In TLS 1.3, this alert arrives after the client has finished its handshake.
	case alert && strings.Contains(op.Err.Error(), "certificate"):
		return &failure{kind: unusable, err: ErrConnect.with(
			"%s needs a valid client certificate from its own CA: %w", r.url, err)}
	case connected:
		return r.incomplete(err)
	case alert, errors.As(err, new(*tls.CertificateVerificationError)),
		errors.As(err, new(tls.RecordHeaderError)):
		return &failure{kind: unusable, err: ErrConnect.with(
			"TLS with %s failed, so check the URL and the CA: %w", r.url, err)}
	default:
		return &failure{kind: unreachable, err: ErrConnect.with(
			"cannot reach %s, so check the URL and that the node runs: %w", r.url, r.reason(err))}
	}
}
