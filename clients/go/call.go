package dunlin

import (
	"cmp"
	"context"
	"math/rand/v2"
	"net/http"
	"time"
)

const (
	maxReserve      = 100 * time.Millisecond
	maxFirstAttempt = 2 * time.Second
	maxAttempt      = time.Minute
)

// A call is the state of one operation across its attempts. A batch copies it for each item.
type call struct {
	client      *Client
	ctx         context.Context
	deadline    time.Time
	attemptTime time.Duration
	reserve     time.Duration // the time that a retry needs, unless the call is in doubt
	node        int
	passes      int
	failures    int
	isExempt    bool // from MaxCalls
	id          writeID
	retries     retries
}

func (c *Client) begin(ctx context.Context) *call {
	timeout := c.timeout
	if deadline, ok := ctx.Deadline(); ok {
		timeout = min(timeout, time.Until(deadline))
	}
	return &call{
		client:      c,
		ctx:         ctx,
		deadline:    time.Now().Add(timeout),
		attemptTime: min(timeout/5, maxFirstAttempt),
		reserve:     min(timeout/20, maxReserve),
	}
}

// run repeats an attempt until it succeeds, the retry table gives up, or the time is over.
func (k *call) run(attempt func(*call) *failure) error {
	if k.client.keyspace == "" || k.client.timeout <= 0 {
		return ErrInvalidArgument.with("a client needs a keyspace name and a positive timeout")
	}
	if k.client.kind != "" && k.client.name == "" {
		return ErrInvalidArgument.with("the name of a %s must not be empty", k.client.kind)
	}
	if s := k.client.session; s != nil {
		if !acquire(k.ctx, s.busy, k.deadline) {
			return k.giveUp()
		}
		defer func() { <-s.busy }()
	}
	if !k.isExempt {
		if !acquire(k.ctx, k.client.slots, k.deadline.Add(-k.reserve)) {
			return k.retries.result(cmp.Or(k.interruption(), errorf("OVERLOADED",
				"the call timed out behind earlier ones: use Batch, or raise MaxCalls")))
		}
		defer func() { <-k.client.slots }()
	}
	if k.retries.last == nil {
		k.node = int(k.client.preferred.Load())
	}
	for {
		if k.retries.last != nil && k.retries.tried == 0 {
			sleep(k.ctx, min(backoff(k.passes), time.Until(k.deadline)))
			k.passes++
		}
		// A retry with no time to finish would turn a definite failure into a write in doubt.
		left := time.Until(k.deadline)
		if k.retries.last != nil && !k.retries.inDoubt && left < k.reserve {
			sleep(k.ctx, left)
		}
		if k.interruption() != nil || time.Until(k.deadline) <= 0 {
			return k.giveUp()
		}
		started := time.Now()
		f := attempt(k)
		if f == nil {
			return nil
		}
		k.extendIfUsedUp(started)
		if !k.record(f) {
			return k.giveUp()
		}
	}
}

func (k *call) extendIfUsedUp(started time.Time) {
	// A node may report its timeout slightly early.
	if time.Since(started) >= k.attemptTime*9/10 {
		k.attemptTime = min(2*k.attemptTime, maxAttempt)
	}
}

// record prepares the attempt after a failure, and reports whether to make it.
func (k *call) record(f *failure) bool {
	c := k.client
	k.failures++
	if f.blamesNode() && k.ctx.Err() != context.Canceled {
		c.avoid(k.node)
	}
	if f.err.Code == "CLOCK_SKEW" || f.err.Code == "OP_EXPIRED" {
		c.clock.forget(c.keyspace)
	}
	next := k.retries.next(f, len(c.urls))
	if next == newID {
		k.id = writeID{}
	} else {
		k.node = (k.node + 1) % len(c.urls)
	}
	return next != fail
}

func (k *call) giveUp() error { return k.retries.result(k.interruption()) }

func (k *call) interruption() *Error {
	if k.client.lifetime.Err() != nil {
		return interrupted(k.client.lifetime)
	}
	if k.ctx.Err() != nil {
		return interrupted(k.ctx)
	}
	// The context's timer may fire after the call's.
	if deadline, ok := k.ctx.Deadline(); ok && time.Until(deadline) <= 0 {
		return ErrReadTimeout.with("%w", context.DeadlineExceeded)
	}
	return nil
}

// estimate returns the cluster's time, and asks the node for it if necessary.
func (k *call) estimate() (estimate, *failure) {
	e, ok := k.client.clock.current(k.client.keyspace, time.Now())
	if s := k.client.session; ok && (s == nil || !s.needsHello) {
		// A write needs its pin at once, since its response may get lost.
		if id, ok := k.client.keyspaceIDs.Load(k.client.keyspace); ok {
			k.client.pin.offer(id.(string))
		}
		return e, nil
	}
	return k.hello()
}

func (k *call) hello() (estimate, *failure) {
	c := k.client
	r, asked := c.request(http.MethodGet, "hello", ""), time.Now()
	if c.session != nil && c.session.needsHello {
		r.session = c.session
	}
	h, res, f := fetch[hello](k, r, maxReplyBytes)
	if f != nil {
		return estimate{}, f
	}
	if r.session != nil {
		r.session.needsHello = false
	}
	return c.clock.sample(c.keyspace, h, headerInt(res.Header, clockHeader), asked, time.Now()), nil
}

// acquire takes a place in a semaphore, unless ctx ends or the deadline passes first.
func acquire(ctx context.Context, semaphore chan<- struct{}, deadline time.Time) bool {
	select {
	case semaphore <- struct{}{}:
		return true
	default:
	}
	ctx, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	select {
	case semaphore <- struct{}{}:
		return true
	case <-ctx.Done():
		return false
	}
}

// backoff grows exponentially to about a second, with jitter.
func backoff(round int) time.Duration {
	half := 8 * time.Millisecond << min(round, 6)
	return half + rand.N(half)
}

// sleep waits for d, and reports whether ctx is still live.
func sleep(ctx context.Context, d time.Duration) bool {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-ctx.Done():
	case <-timer.C:
	}
	return ctx.Err() == nil
}
