package dunlin

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"slices"
	"time"
)

// maxTransactionReplyBytes fits 1 MiB of values and the attributes, with every byte escaped.
const maxTransactionReplyBytes = 16 << 20

// CheckOp has conditions on a key that a [Client.Transact] does not change.
func CheckOp(key string, conditions ...Option) Op { return newOp("check", key, nil, conditions) }

// CheckLockOp lets a [Client.Transact] commit only if a lock is still held under this
// [Lock.Token].
func CheckLockOp(name, token string) Op {
	return newOp("check_lock", name, nil, []Option{field("token", token)})
}

// ReturnCurrent returns the op with a request for the key's value, should its condition fail in a
// [Client.Transact]. [Error.CurrentValues] then has it.
func (op Op) ReturnCurrent() Op {
	op.current = true
	return op
}

// Transact applies up to 100 ops on different keys atomically, and returns their results in order.
// A get of a missing key has [ErrNotFound] in its result. If any other op fails, nothing changes,
// and [Error.FailedItems] has the positions. The level is always serial.
func (c *Client) Transact(ctx context.Context, ops ...Op) ([]Result, error) {
	replies, err := c.transact(ctx, ops)
	if err != nil {
		return nil, err
	}
	results := make([]Result, len(ops))
	for i, op := range ops {
		results[i] = op.result(replies[i].wireEntry)
		if op.verb == "get" && results[i].Value == nil {
			results[i] = Result{Err: ErrNotFound}
		}
		results[i].Key = op.key
	}
	return results, nil
}

// UpdateMany is [Client.Update] for up to 100 keys, which change atomically. change returns a value
// for each key. One that stays the same is not written, and keeps its expiry.
func (c *Client) UpdateMany(
	ctx context.Context, keys []string, change func(old [][]byte) ([][]byte, error),
	options ...Option,
) ([][]byte, error) {
	gets, updates := make([]Op, len(keys)), make([]Op, len(keys))
	for i, key := range keys {
		gets[i], updates[i] = GetOp(key), newOp("update", key, nil, options)
		if updates[i].err != nil {
			return nil, updates[i].err
		}
	}
	c = c.pinned()
	deadline := time.Now().Add(c.timeout)
	for round := 0; ; round++ {
		read, err := c.transact(ctx, gets)
		if err != nil {
			return nil, err
		}
		values, ops := make([][]byte, len(keys)), make([]Op, len(keys))
		for i, old := range read {
			// change may modify its argument.
			values[i] = bytes.Clone(old.entry().Value)
		}
		if values, err = change(values); err != nil {
			return nil, err
		}
		if len(values) != len(keys) {
			return nil, ErrInvalidArgument.with("change must return %d values", len(keys))
		}
		for i, old := range read {
			ops[i] = old.replacement(updates[i], values[i])
		}
		if slices.ContainsFunc(ops, func(op Op) bool { return op.verb != "check" }) {
			_, err = c.transact(ctx, ops)
		}
		if err == nil {
			return values, nil
		}
		if !errors.Is(err, ErrConditionFailed) || time.Now().After(deadline) {
			return nil, err
		}
		sleep(ctx, backoff(round)/4)
	}
}

type transactionResult struct {
	wireEntry
	ExactAttributes json.RawMessage `json:"exact_attributes"`
}

func (r transactionResult) replacement(update Op, value []byte) Op {
	old := r.entry()
	if old.Value == nil && value == nil {
		return CheckOp(update.key, IfAbsent())
	}
	if old.Value != nil && value != nil && bytes.Equal(old.Value, value) {
		return CheckOp(update.key, IfVersion(old.Version))
	}
	op := update.replacement(old, value)
	if value != nil && op.attributes == nil {
		op.fields["attributes"], op.fields["exact_attributes"] = r.Attributes, r.ExactAttributes
	}
	return op
}

type transactionReply struct{ Results []transactionResult }

func (t transactionReply) valid() bool {
	return !slices.ContainsFunc(t.Results, func(r transactionResult) bool { return !r.valid() })
}

func (c *Client) transact(ctx context.Context, ops []Op) (results []transactionResult, err error) {
	items, writes := make([]fields, len(ops)), false
	for i, op := range ops {
		op.require(op.verb != "", "the Op is empty: create it with GetOp, PutOp or the like")
		if op.err != nil {
			return nil, op.err
		}
		items[i], writes = op.item(), writes || op.verb != "get"
		items[i]["op"] = op.verb
		if op.current {
			items[i]["return_current"] = true
		}
		if len(op.attributes) > 0 {
			items[i]["attributes"] = joinAttributes(op.attributes)
		}
	}
	k := c.serial().begin(ctx)
	r := k.client.kvRequest(http.MethodPost, ":transact")
	r.setJSON(fields{"items": items}.encode())
	send := func(k *call) *failure {
		reply, res, f := fetch[transactionReply](k, r, maxTransactionReplyBytes)
		if results = reply.Results; f == nil && len(results) != len(ops) {
			return res.foreign()
		}
		return f
	}
	if writes {
		err = k.write(r, func() (highest Result, f *failure) {
			f = send(k)
			for _, result := range results {
				highest.Version = max(highest.Version, result.Version)
			}
			return highest, f
		})
	} else {
		err = k.run(send)
	}
	return results, err
}
