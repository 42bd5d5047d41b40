package dunlin

import (
	"context"
	"errors"
	"iter"
	"net/http"
	"strconv"
	"sync/atomic"
	"time"
)

// WatchOptions select the keys of a watch. The zero value selects all.
type WatchOptions struct {
	// Key selects one key, and Prefix all keys that start with it. Set at most one of them.
	Key, Prefix string
	// Initial starts with a reset and all live keys, unless the watch resumes.
	Initial bool
	// KeysOnly omits values and attributes.
	KeysOnly bool
	// Resume is the Token of an earlier watch.
	Resume string
	// Synced delivers a ChangeSynced after the live keys that follow a reset.
	Synced bool
}

// A ChangeType says what a [Change] means.
type ChangeType string

// After a reset, discard all keys. The live keys follow as puts.
const (
	ChangePut    ChangeType = "put"
	ChangeDelete ChangeType = "delete"
	ChangeReset  ChangeType = "reset"
	ChangeSynced ChangeType = "synced"
)

// A Change is a key's current state. A delete has only Key and Version, and a reset or
// synced has no Entry.
type Change struct {
	Type ChangeType
	Entry
}

// A Watch delivers the latest state of each changed key at least once. It may skip or repeat
// states. It resumes at another node after any transient failure, however long that lasts.
type Watch struct {
	client     *Client
	request    *request
	ctx        context.Context
	cancel     context.CancelCauseFunc
	deliveries chan delivery
	token      atomic.Value
	err        error // set before deliveries is closed

	wantsSynced, isListing bool

	stalled Version // the version whose value was not readable
	stalls  int     // how often in a row
}

// A delivery advances the token, and may carry a change.
type delivery struct {
	change Change
	token  string
}

// Watch returns once the watch covers all later writes. ctx limits only that wait, and the caller
// must close the watch. Levels and sessions do not apply.
func (c *Client) Watch(ctx context.Context, options WatchOptions) (*Watch, error) {
	r := c.request(http.MethodGet, "watch", "")
	if options.Key != "" {
		if options.Prefix != "" {
			return nil, ErrInvalidArgument.with("a watch has either a Key or a Prefix")
		}
		r.path += "/" + escape(options.Key)
	}
	r.set(c.kind, c.name)
	r.set("prefix", options.Prefix)
	r.set("resume", options.Resume)
	r.set("initial", strconv.FormatBool(options.Initial))
	r.set("keys_only", strconv.FormatBool(options.KeysOnly))
	r.set("heartbeat", millis(heartbeat))
	r.set("require_quorum", "true")
	w := &Watch{client: c.sessionless(), request: r, deliveries: make(chan delivery)}
	w.wantsSynced = options.Synced
	w.ctx, w.cancel = c.bind(context.WithoutCancel(ctx))

	// The stream must outlive ctx.
	k := w.client.begin(ctx)
	k.ctx = w.ctx
	stop := context.AfterFunc(ctx, func() { w.cancel(nil) })
	stream, err := w.connect(k)
	if k.ctx = ctx; !stop() || err != nil && k.interruption() != nil {
		err = k.giveUp()
	}
	if err != nil {
		w.cancel(nil)
		return nil, err
	}
	w.token.Store(r.query.Get("resume"))
	go func() {
		w.err = w.follow(stream)
		w.cancel(nil)
		close(w.deliveries)
	}()
	return w, nil
}

// Next waits for the next change. If ctx ends, the watch stays usable. Other errors are final.
func (w *Watch) Next(ctx context.Context) (Change, error) {
	for {
		select {
		case <-ctx.Done():
			return Change{}, interrupted(ctx)
		case d, ok := <-w.deliveries:
			if !ok {
				return Change{}, w.err
			}
			if w.token.Store(d.token); d.change.Type != "" {
				return d.change, nil
			}
		}
	}
}

// Changes yields the results of [Watch.Next], and ends after an error.
func (w *Watch) Changes(ctx context.Context) iter.Seq2[Change, error] {
	return func(yield func(Change, error) bool) {
		for {
			if change, err := w.Next(ctx); !yield(change, err) || err != nil {
				return
			}
		}
	}
}

// Token returns the position after the last delivered change, for [WatchOptions.Resume].
func (w *Watch) Token() string { return w.token.Load().(string) }

// Close ends the watch. It always returns nil.
func (w *Watch) Close() error {
	w.cancel(ErrClosed)
	return nil
}

func (w *Watch) connect(k *call) (stream *eventStream, err error) {
	k.isExempt = true
	err = k.run(func(k *call) (f *failure) {
		var token string
		stream, token, f = k.openEvents(w.request)
		w.request.set("resume", token)
		return f
	})
	return stream, err
}

// follow delivers the events of one stream after another, until a permanent error.
func (w *Watch) follow(stream *eventStream) error {
	for round := 0; ; round++ {
		var f *failure
		if stream != nil {
			started := time.Now()
			f = w.deliver(stream)
			stream.res.close()
			if f.isTransient() && w.ctx.Err() == nil {
				w.client.avoid(stream.node)
			}
			if stream = nil; time.Since(started) > maxSilence || f == errBehind {
				round = 0
			}
		} else {
			// A node decides whether the token fits the keyspace.
			w.client.pin = &pin{}
			k := w.client.begin(w.ctx)
			if stream, _ = w.connect(k); stream != nil {
				continue
			}
			f = k.retries.best
		}
		if !sleep(w.ctx, backoff(round)) {
			return interrupted(w.ctx)
		}
		if f != nil && !f.isTransient() {
			return f.err
		}
	}
}

func (w *Watch) deliver(stream *eventStream) *failure {
	for {
		e, f := stream.next()
		if f != nil {
			return f
		}
		var change Change
		switch kind := ChangeType(e.name); {
		case kind == ChangePut && e.data.ValueOmitted:
			if change, f = w.fetch(e.data.entry()); f != nil {
				return f
			}
		case kind == ChangePut || kind == ChangeDelete || kind == ChangeReset:
			change = Change{kind, e.data.entry()}
			w.isListing = w.isListing || kind == ChangeReset
		case kind == "progress" && w.isListing && w.wantsSynced:
			change.Type, w.isListing = ChangeSynced, false
		case e.id == "":
			continue
		}
		w.request.set("resume", e.id)
		select {
		case w.deliveries <- delivery{change, w.request.query.Get("resume")}:
		case <-w.ctx.Done():
			return &failure{err: interrupted(w.ctx)}
		}
	}
}

// errBehind makes a watch resume, which repeats the event unless its value is gone.
var errBehind = &failure{kind: lost, err: ErrReadTimeout}

// fetch reads a value that was too large for its event. A read may lag behind the event, on nodes
// of 0.1.2 even at All.
func (w *Watch) fetch(announced Entry) (Change, *failure) {
	for _, level := range []Level{"", All, Quorum} {
		k := w.client.At(level).begin(w.ctx)
		k.isExempt = true
		entry, _, err := k.get(announced.Key)
		if err == nil && entry.Version >= announced.Version {
			return Change{ChangePut, entry}, nil
		}
		if f := k.retries.best; level == Quorum && err != nil && f != nil && !f.isTransient() &&
			!errors.Is(err, ErrNotFound) && f.err.Code != "DISK_FULL" {
			return Change{}, f
		}
	}
	if w.stalls++; w.stalled != announced.Version {
		w.stalled, w.stalls = announced.Version, 0
	}
	sleep(w.ctx, backoff(w.stalls))
	return Change{}, errBehind
}
