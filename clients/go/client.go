// Package dunlin is a client for Dunlin, a replicated key-value store.
//
// Calls fail over between nodes, and retry until the client's timeout or the end of their context.
// A write is applied at most once. If it fails, it had no effect, unless its error matches
// [ErrInDoubt]. Keys are strings of any bytes.
package dunlin

import (
	"cmp"
	"context"
	"log/slog"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// A Level is a consistency level. The zero Level is the keyspace's default, or the session's.
type Level string

// Consistency levels. See also [Bounded] and [Client.Session].
const (
	One         Level = "one"
	Quorum      Level = "quorum"
	All         Level = "all"
	Serial      Level = "serial"
	LocalOne    Level = "local-one"
	LocalQuorum Level = "local-quorum"
	EachQuorum  Level = "each-quorum"
)

// Bounded returns the level that reads a nearby replica if it lags by at most staleness.
func Bounded(staleness time.Duration) Level {
	return Level("bounded(" + millis(staleness) + ")")
}

// A Client accesses one keyspace. It is safe for concurrent use. At, In, WithTimeout and Session
// return cheap views, which share its connections.
type Client struct {
	*cluster
	keyspace string
	level    Level
	timeout  time.Duration
	session  *session
	pin      *pin // only within a call
	// The map or set whose items are the keys, if any.
	kind, name string
}

// cluster is the state that all views share.
type cluster struct {
	urls         []string
	token        string
	transports   []*http.Transport // one for each node
	slots        chan struct{}     // has an element for each call that runs
	keyspaceIDs  sync.Map          // the id that each name had in the latest response
	warnedLevels sync.Map
	onAttempt    func(context.Context, Attempt)
	traceparent  func(context.Context) string
	preferred    atomic.Int32
	clock        idClock
	lifetime     context.Context
	shutDown     context.CancelCauseFunc
}

// New returns a client, which connects on first use.
func New(config Config) (*Client, error) {
	shared, err := config.cluster()
	if err != nil {
		return nil, err
	}
	shared.preferred.Store(rand.Int32N(int32(len(shared.urls))))
	shared.lifetime, shared.shutDown = context.WithCancelCause(context.Background())
	return &Client{
		cluster:  shared,
		keyspace: cmp.Or(config.Keyspace, env("DUNLIN_KEYSPACE"), "default"),
		timeout:  cmp.Or(config.Timeout, 10*time.Second),
	}, nil
}

// Close ends the calls, watches and connections of the client and all its views. Their locks are
// lost, and block others until their leases expire. It always returns nil.
func (c *Client) Close() error {
	c.shutDown(ErrClosed)
	for _, transport := range c.transports {
		transport.CloseIdleConnections()
	}
	return nil
}

// At returns a view that uses this level for reads and plain writes. Conditional writes, Incr,
// Append, Expire, updates and transactions stay serial, and wait only for a majority.
func (c *Client) At(level Level) *Client {
	view := *c
	view.level = level
	return &view
}

// refusesSerial reports whether a node would refuse a serial write at this level.
func (l Level) refusesSerial() bool {
	name := strings.ToLower(string(l))
	return name != "" && name != "serial" && name != "session" && !strings.HasPrefix(name, "bounded")
}

// serial returns the view of a serial write. It warns once of each level that may ask for more.
func (c *Client) serial() *Client {
	isCovered := slices.Contains([]Level{One, "1", LocalOne, Quorum}, c.level)
	if c.level.refusesSerial() && !isCovered {
		if _, isKnown := c.warnedLevels.LoadOrStore(c.level, true); !isKnown {
			slog.Warn("dunlin: serial writes ignore the level, and wait for a majority",
				"ignored", c.level)
		}
	}
	return c.At(Serial)
}

// leavesLevel reports whether op cannot run at the view's level.
func (c *Client) leavesLevel(op Op) bool { return c.level.refusesSerial() && op.isSerial() }

// viewFor returns the view in which op runs.
func (c *Client) viewFor(op Op) *Client {
	if c.leavesLevel(op) {
		return c.serial()
	}
	return c
}

// In returns a view of another keyspace.
func (c *Client) In(keyspace string) *Client {
	view := *c
	view.keyspace = keyspace
	return &view
}

// WithTimeout returns a view with another [Config.Timeout], which must be positive.
func (c *Client) WithTimeout(timeout time.Duration) *Client {
	view := *c
	view.timeout = timeout
	return &view
}

// avoid moves all calls off a node, unless a concurrent call has already done so.
func (c *cluster) avoid(node int) {
	c.preferred.CompareAndSwap(int32(node), int32((node+1)%len(c.urls)))
}

// bind returns a context that also ends when the client is closed.
func (c *cluster) bind(ctx context.Context) (context.Context, context.CancelCauseFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	if c.lifetime.Err() != nil {
		cancel(ErrClosed)
	}
	stop := context.AfterFunc(c.lifetime, func() { cancel(ErrClosed) })
	return ctx, func(cause error) {
		stop()
		cancel(cause)
	}
}
