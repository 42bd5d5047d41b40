package dunlin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"sync"
	"time"
	"unicode/utf8"
)

// withdrawTimeout limits the cleanup after a failed or cancelled acquisition.
const withdrawTimeout = time.Second

// LockOptions configure a lock.
type LockOptions struct {
	// Lease is how long the lock lasts without renewal, from 100 ms to a day. Default: 15 s.
	Lease time.Duration
	// Wait is how long to wait for another holder: not at all by default, and up to [Forever].
	Wait time.Duration
}

// A Lock is renewed in the background until it is released or lost. It is safe for concurrent use.
type Lock struct {
	client *Client
	name   string
	lease  time.Duration
	token  string
	ctx    context.Context
	cancel context.CancelCauseFunc

	mu      sync.Mutex
	renewed time.Time // before the latest successful request was sent
}

// Lock acquires a lock, or returns [ErrLockTaken]. ctx limits only the acquisition, and the caller
// must release the lock. Levels and sessions do not apply.
func (c *Client) Lock(ctx context.Context, name string, options LockOptions) (*Lock, error) {
	l := &Lock{client: c.sessionless(), name: name, lease: cmp.Or(options.Lease, 15*time.Second)}
	if l.lease < 100*time.Millisecond || l.lease > 24*time.Hour || !utf8.ValidString(name) {
		return nil, ErrInvalidArgument.with("use a UTF-8 name, and a lease of 100 ms to a day")
	}
	holder, failures, mayHold := "", 0, false
	for started := time.Now(); ; {
		// After an unknown outcome, the same holder finds a grant that it may have got.
		if failures == 0 {
			holder = fmt.Sprintf("%016x%016x", rand.Uint64(), rand.Uint64())
		}
		uncertain, err := l.acquire(ctx, holder, max(options.Wait, 0)-time.Since(started))
		if err == nil && time.Until(l.expiry()) < l.lease/2 {
			uncertain = true
			l.renewed, err = l.post(l.begin(ctx), "renew", fields{"token": l.token}, 0)
			if errors.Is(err, ErrConditionFailed) && time.Since(started) < options.Wait {
				failures = 0
				continue
			}
			if errors.Is(err, ErrConditionFailed) || err == nil && time.Until(l.expiry()) <= 0 {
				err = ErrLockLost.with("the lease expired during the acquisition: use a longer one")
			}
		}
		if err == nil {
			l.ctx, l.cancel = c.bind(context.WithoutCancel(ctx))
			go l.keepAlive()
			return l, nil
		}
		if errors.Is(err, ErrInDoubt) || errors.Is(err, ErrUnavailable) {
			failures++
			mayHold = mayHold || uncertain || errors.Is(err, ErrInDoubt)
			if left := max(options.Wait, 0) - time.Since(started); left > 0 {
				sleep(ctx, min(backoff(failures), left))
				continue
			}
		}
		if uncertain || mayHold {
			// If this fails too, the lease expires.
			k := l.client.WithTimeout(withdrawTimeout).begin(context.WithoutCancel(ctx))
			_, _ = l.post(k, "release", fields{"holder": holder}, 0)
		}
		return nil, err
	}
}

// Token returns the fencing token, which sorts after all earlier holders' tokens.
func (l *Lock) Token() string { return l.token }

// Context ends when the lock is lost or released, or the client is closed. After a loss,
// [context.Cause] matches [ErrLockLost].
func (l *Lock) Context() context.Context { return l.ctx }

// Held reports whether the lock is still held. A loss is final.
func (l *Lock) Held() bool {
	if time.Until(l.expiry()) <= 0 {
		l.cancel(ErrLockLost)
	}
	return l.ctx.Err() == nil
}

// Release gives up the lock, even if it is lost or ctx has ended. A later holder keeps it. After an
// error, others wait for the lease to expire.
func (l *Lock) Release(ctx context.Context) error {
	// ctx may derive from the lock's context, which ends here.
	l.cancel(nil)
	_, err := l.post(l.begin(context.WithoutCancel(ctx)), "release", fields{"token": l.token}, 0)
	if errors.Is(err, ErrUnknownKeyspace) {
		// The lock is lost with its keyspace's name.
		return nil
	}
	return err
}

// expiry allows for clocks whose rates differ by 2%.
func (l *Lock) expiry() time.Time {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.renewed.Add(l.lease * 98 / 100)
}

// acquire also reports whether a failed request may have been granted.
func (l *Lock) acquire(ctx context.Context, holder string, wait time.Duration) (
	uncertain bool, err error,
) {
	try := func(wait time.Duration) (err error) {
		k := l.begin(ctx)
		body := fields{"holder": holder, "lease": millis(l.lease), "wait": millis(wait)}
		l.renewed, err = l.post(k, "acquire", body, wait)
		uncertain = uncertain || k.retries.sawLoss
		return err
	}
	for round, started := 0, time.Now(); ; round++ {
		// A request that does not wait leaves a frozen node quickly.
		if err = try(0); !errors.Is(err, ErrConditionFailed) {
			return uncertain, err
		}
		left := wait - time.Since(started)
		if left <= 0 {
			return uncertain, ErrLockTaken
		}
		// Only a wait longer than the holder's lease takes over after a crash. That lease is
		// unknown, so the waits grow. The next round reports an error that persists.
		if err = try(min(left, (l.lease+time.Second)<<min(round, 6), maxAttempt)); err == nil {
			return uncertain, nil
		}
		sleep(ctx, min(backoff(round), wait-time.Since(started)))
	}
}

func (l *Lock) keepAlive() {
	timer := time.AfterFunc(time.Until(l.expiry()), func() { l.cancel(ErrLockLost) })
	defer timer.Stop()
	for next := l.renewed.Add(l.lease / 3); sleep(l.ctx, time.Until(next)) && l.Held(); {
		sent, err := l.post(l.begin(l.ctx), "renew", fields{"token": l.token}, 0)
		switch {
		case errors.Is(err, ErrConditionFailed), errors.Is(err, ErrUnknownKeyspace):
			l.cancel(ErrLockLost)
		case err != nil:
			next = time.Now().Add(min(l.lease/20, time.Second))
		case l.Held():
			l.mu.Lock()
			l.renewed = sent
			l.mu.Unlock()
			timer.Reset(time.Until(l.expiry()))
			next = sent.Add(l.lease / 3)
		}
	}
}

// begin starts a call that leaves a frozen node within the lease.
func (l *Lock) begin(ctx context.Context) *call {
	k := l.client.begin(ctx)
	k.attemptTime = min(k.attemptTime, l.lease/6)
	return k
}

// post returns when its last attempt was sent. A request that waits gets only one attempt.
func (l *Lock) post(k *call, action string, body fields, wait time.Duration) (
	sent time.Time, err error,
) {
	r := l.client.request(http.MethodPost, "locks", ":"+action)
	body["name"], r.wait, k.isExempt = l.name, wait, true
	r.setJSON(body.encode())
	err = k.run(func(k *call) *failure {
		sent = time.Now()
		if action == "acquire" {
			granted, _, f := fetch[grant](k, r, maxReplyBytes)
			l.token = string(granted.Token)
			if wait > 0 {
				k.deadline = sent
			}
			return f
		}
		res, f := k.send(r)
		if f != nil {
			// A release frees only the claim that it names, so it is safe to repeat.
			if action == "release" && f.err.Is(ErrInDoubt) {
				f.retry = "same"
			}
			return f
		}
		defer res.close()
		if res.StatusCode != http.StatusNoContent {
			return res.foreign()
		}
		return nil
	})
	return sent, err
}

type grant struct{ Token Version }

func (g grant) valid() bool { return g.Token.valid() }
