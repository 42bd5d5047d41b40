package dunlin

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"strings"
	"sync"
	"time"
)

const (
	// maxPlainBytes is the largest value that a node stores without chunks.
	maxPlainBytes = 256 << 10
	// maxRetriedBytes is the largest value with a write id, which a longer transfer may outlast.
	maxRetriedBytes = 16 << 20
)

// A Result is the outcome of an [Op].
type Result struct {
	// Entry is what a get has read. A write sets only Key and Version.
	Entry
	// Sum is the result of an increment.
	Sum Sum
	// Err is what the single call would return, such as ErrNotFound.
	Err error
}

// A Sum is the result of an increment that was applied.
type Sum struct {
	Value int64
	// Known is false if a response was lost, and the retry could no longer find the value.
	Known bool
}

// Put stores a value. One of over 16 MiB is sent only once, as by [Client.Upload].
func (c *Client) Put(ctx context.Context, key string, value []byte, options ...Option) (
	Version, error,
) {
	result := c.begin(ctx).do(PutOp(key, value, options...))
	return result.Version, result.Err
}

// Delete removes a key's value, if it has one.
func (c *Client) Delete(ctx context.Context, key string, options ...Option) error {
	return c.begin(ctx).do(DeleteOp(key, options...)).Err
}

// Incr atomically adds to a decimal number. A missing value counts as 0.
func (c *Client) Incr(ctx context.Context, key string, by int64, options ...Option) (Sum, error) {
	result := c.begin(ctx).do(IncrOp(key, by, options...))
	return result.Sum, result.Err
}

// Append atomically extends or creates a value of up to 256 KiB.
func (c *Client) Append(ctx context.Context, key string, suffix []byte, options ...Option) error {
	return c.begin(ctx).do(AppendOp(key, suffix, options...)).Err
}

// Expire changes the TTL of a value. [Forever] removes its expiry.
func (c *Client) Expire(
	ctx context.Context, key string, ttl time.Duration, options ...Option,
) error {
	return c.begin(ctx).do(ExpireOp(key, ttl, options...)).Err
}

// do runs an op as a request of its own.
func (k *call) do(op Op) (result Result) {
	op.require(op.verb != "", "the Op is empty: create it with GetOp, PutOp or the like")
	switch {
	case op.err != nil:
		result.Err = op.err
	case op.verb == "get":
		result.Entry, _, result.Err = k.get(op.key)
	case op.verb == "put" && len(op.value) > maxRetriedBytes:
		result.Version, result.Err = k.upload(op, bytes.NewReader(op.value))
	case op.needsRaw(), op.verb == "put" && op.fitsRaw():
		result.Version, result.Err = k.writeRaw(op)
	default:
		result = k.writeJSON(op)
	}
	result.Key = op.key
	return result
}

// needsRaw reports whether the op is a put that JSON cannot carry.
func (op Op) needsRaw() bool {
	return op.verb == "put" && (len(op.attributes) > 0 || len(op.value) > maxPlainBytes)
}

// fitsRaw reports whether headers can express the op's conditions.
func (op Op) fitsRaw() bool {
	return op.fields["if_value_base64"] == nil && op.fields["if_after"] == nil
}

func (op Op) item() fields {
	item := maps.Clone(op.fields)
	item.setBytes("key", []byte(op.key))
	if op.verb == "put" || op.verb == "append" {
		item.setBytes("value", op.value)
	}
	return item
}

func (op Op) result(reply wireEntry) Result {
	op.report(reply.Superseded)
	result := Result{Entry: reply.entry()}
	if op.verb == "incr" && reply.Number != nil {
		result.Sum = Sum{*reply.Number, true}
	}
	return result
}

func (k *call) writeJSON(op Op) Result {
	r := k.client.viewFor(op).kvRequest(http.MethodPost, ":"+op.verb)
	r.setJSON(op.item().encode())
	var result Result
	err := k.write(r, func() (Result, *failure) {
		reply, _, f := fetch[wireEntry](k, r, maxReplyBytes)
		if f == nil {
			result = op.result(reply)
		}
		return result, f
	})
	if err != nil {
		return Result{Err: err}
	}
	return result
}

func (k *call) writeRaw(op Op) (version Version, err error) {
	r, err := k.client.rawRequest(http.MethodPut, op)
	if err != nil {
		return "", err
	}
	// The transport may still read the body after a failure, when the caller reuses its slice.
	r.body = bytes.Clone(op.value)
	err = k.write(r, func() (result Result, f *failure) {
		version, f = k.sendRaw(r, op)
		result.Version = version
		return result, f
	})
	return version, err
}

// write retries a request under a write id.
func (k *call) write(r *request, send func() (Result, *failure)) error {
	r.writes = true
	var result Result
	attempt := func(k *call) (f *failure) {
		if k.id.text == "" {
			e, f := k.estimate()
			if f != nil {
				return f
			}
			k.id = k.client.clock.generate(e, time.Now())
		}
		r.set("write_id", k.id.text)
		r.set("elapsed_millis", decimal(time.Since(k.id.created).Milliseconds()))
		result, f = send()
		return f
	}
	return k.settleable(k.run(attempt), func(k *call) (Result, error) {
		err := k.run(attempt)
		return result, err
	})
}

// settleable lets [Client.Settle] continue the call with resend, if err is in doubt.
func (k *call) settleable(err error, resend func(*call) (Result, error)) error {
	var doubt *Error
	if !errors.As(err, &doubt) || !doubt.InDoubt {
		return err
	}
	var mu sync.Mutex
	var result Result
	doubt.settle = func(ctx context.Context, timeout time.Duration) (Result, error) {
		mu.Lock()
		defer mu.Unlock()
		if k.retries.inDoubt {
			next := k.client.WithTimeout(timeout).begin(ctx)
			next.id, next.retries = k.id, retries{inDoubt: true, keepsID: true}
			*k = *next
			applied, err := resend(k)
			if last := k.retries.last; err != nil && last != nil && last.keyspaceChanged {
				unpinned := *next.client
				unpinned.pin = nil
				if next.client = &unpinned; next.precedesSwap() {
					*k = *next
					applied, err = resend(k)
				}
			}
			if err == nil {
				result.Version, result.Sum, k.retries.inDoubt = applied.Version, applied.Sum, false
			}
		}
		if k.retries.inDoubt {
			return Result{}, doubt
		}
		return result, nil
	}
	return doubt
}

// precedesSwap reports whether the keyspace that now has the name would refuse the call's id. It
// asks with another id of the same time, for a delete whose conditions never hold.
func (k *call) precedesSwap() bool {
	probe, key := *k, fmt.Sprintf("%016x", rand.Uint64())
	parts := strings.SplitN(k.id.text, ".", 3)
	probe.id.text, probe.retries = parts[0]+"."+key+"."+parts[2], retries{keepsID: true}
	err := probe.do(DeleteOp(key, IfAbsent(), IfPresent())).Err
	return errors.Is(err, errNotApplied) && strings.Contains(err.Error(), "rename")
}

// Settle resolves a write, a transaction or a batch's [Result] that is in doubt, by sending it
// again under its id. It returns the version, or "" if the write never takes effect. Call it within
// two minutes. If the outcome stays unknown, it returns the error again.
func (c *Client) Settle(ctx context.Context, err error) (Version, error) {
	result, err := c.SettleResult(ctx, err)
	return result.Version, err
}

// SettleResult is like [Client.Settle], but also returns the sum of an increment outside a
// transaction. The result has only Version and Sum.
func (c *Client) SettleResult(ctx context.Context, err error) (Result, error) {
	var doubt *Error
	switch {
	case !errors.As(err, &doubt) || !doubt.InDoubt:
		return Result{}, ErrInvalidArgument.with("Settle takes the error of a write that is in doubt")
	case doubt.settle == nil:
		return Result{}, err
	}
	return doubt.settle(ctx, c.timeout)
}

// rawRequest returns a put whose body is the value.
func (c *Client) rawRequest(method string, op Op) (*request, error) {
	if !op.fitsRaw() {
		return nil, ErrInvalidArgument.with(
			"IfValue and IfAfter allow no attributes, and no value over 256 KiB: use IfVersion")
	}
	r := c.viewFor(op).kvRequest(method, "/"+escape(op.key))
	for _, name := range []string{"ttl", "expires_at_millis"} {
		if value, ok := op.fields[name]; ok {
			r.set(name, fmt.Sprint(value))
		}
	}
	if version, ok := op.fields["if_version"]; ok {
		r.header.Set("If-Match", fmt.Sprintf("%q", version))
	} else if op.fields["if_present"] != nil {
		r.header.Set("If-Match", "*")
	}
	if op.fields["if_absent"] != nil {
		r.header.Set("If-None-Match", "*")
	}
	if len(op.attributes) > 0 {
		r.header.Set(exactAttributesHeader, op.attributes.Encode())
	}
	return r, nil
}

func (k *call) sendRaw(r *request, op Op) (Version, *failure) {
	res, f := k.send(r)
	if f != nil {
		return "", f
	}
	defer res.close()
	op.report(res.Header.Get("Dunlin-Superseded") == "true")
	return res.version()
}
