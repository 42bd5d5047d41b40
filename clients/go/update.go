package dunlin

import (
	"context"
	"errors"
	"maps"
	"time"
)

// Update atomically replaces a value with change(value), and returns the new value. As argument and
// as result, nil means no value, unlike an empty slice. An error from change ends the update.
//
// change runs again after a conflict. If conflicts continue until the timeout, Update returns
// [ErrConditionFailed]. The value keeps its attributes. The options are [TTL], [KeepTTL] and
// [Attributes].
func (c *Client) Update(
	ctx context.Context, key string, change func(old []byte) ([]byte, error), options ...Option,
) ([]byte, error) {
	update := newOp("update", key, nil, options)
	if update.err != nil {
		return nil, update.err
	}
	// Each step gets a whole timeout, since a write that starts just before its end is in doubt.
	serial, deadline := c.pinned().serial(), time.Now().Add(c.timeout)
	for round := 0; ; round++ {
		old, attributes, err := serial.begin(ctx).get(key)
		if err != nil && !errors.Is(err, ErrNotFound) {
			return nil, err
		}
		value, err := change(old.Value)
		if err != nil || value == nil && old.Value == nil {
			return nil, err
		}
		op := update.replacement(old, value)
		if op.attributes == nil {
			op.attributes = attributes
		}
		if err = serial.begin(ctx).do(op).Err; err == nil {
			return value, nil
		}
		if !errors.Is(err, ErrConditionFailed) || time.Now().After(deadline) {
			return nil, err
		}
		sleep(ctx, backoff(round)/4)
	}
}

// replacement returns the compare-and-set for one round of an update.
func (op Op) replacement(old Entry, value []byte) Op {
	if value == nil {
		return DeleteOp(op.key, IfVersion(old.Version))
	}
	op.verb, op.value, op.fields = "put", value, maps.Clone(op.fields)
	if old.Value == nil {
		IfAbsent()(&op)
		return op
	}
	IfVersion(old.Version)(&op)
	if op.keepTTL && old.ExpiresAt.IsZero() {
		TTL(Forever)(&op)
	} else if op.keepTTL {
		delete(op.fields, "ttl")
		op.fields["expires_at_millis"] = old.ExpiresAt.UnixMilli()
	}
	return op
}
