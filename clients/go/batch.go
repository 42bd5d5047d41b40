package dunlin

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"sync"
	"time"
)

const (
	maxBatchItems = 1000
	// maxBatchBytes keeps a batch in the node's memory budget for small requests.
	maxBatchBytes = 1 << 20
	// maxReadItemBytes fits a value of 1 MiB with every byte escaped.
	maxReadItemBytes = 7 << 20
	// itemOverheadBytes covers an item's field names, numbers and write id.
	itemOverheadBytes = 320
	// maxSingles limits the concurrent requests of items that run alone.
	maxSingles = 16
)

// Batch runs any number of ops in no particular order, and returns their results in the order of
// ops. Each succeeds or fails independently. The timeout applies to each request of up to 1,000
// ops. If such a request fails as a whole, later ops are not sent.
//
// The results are complete even with an error. That is the first item's error that is in doubt, or
// else the first one other than a get's [ErrNotFound]. To settle, use each result's own error.
func (c *Client) Batch(ctx context.Context, ops ...Op) ([]Result, error) {
	c = c.pinned()
	results := make([]Result, len(ops))
	// A large put cannot move an outdated pin, so the batch begins with hello.
	if slices.ContainsFunc(ops, func(op Op) bool { return len(op.value) > maxPlainBytes }) {
		c.clock.forget(c.keyspace)
	}
	// A request has one level, so the serial writes may need their own.
	var atLevel, serial []batchItem
	for i, op := range ops {
		if item := (batchItem{op: op, result: &results[i]}); c.leavesLevel(op) {
			serial = append(serial, item)
		} else {
			atLevel = append(atLevel, item)
		}
	}
	var stopped, first error
	for _, items := range [][]batchItem{atLevel, serial} {
		for len(items) > 0 {
			chunk := items[:chunkLen(items)]
			if items = items[len(chunk):]; stopped == nil {
				stopped = c.viewFor(chunk[0].op).runChunk(ctx, chunk)
				continue
			}
			if errors.Is(stopped, ErrInDoubt) {
				stopped = ErrReadTimeout.with("not sent, since an earlier part of the batch failed")
			}
			for _, item := range chunk {
				item.result.Err = stopped
			}
		}
	}
	for i, op := range ops {
		results[i].Key = op.key
		err := results[i].Err
		isMiss := op.verb == "get" && errors.Is(err, ErrNotFound)
		if first == nil && !isMiss || errors.Is(err, ErrInDoubt) && !errors.Is(first, ErrInDoubt) {
			first = err
		}
	}
	if doubt, ok := first.(*Error); ok && doubt.settle != nil {
		// Settling one item says nothing about the others.
		whole := *doubt
		whole.settle, first = nil, &whole
	}
	return results, first
}

// chunkLen returns how many of the items fit into one request.
func chunkLen(items []batchItem) int {
	size := 0
	for i, item := range items {
		op := item.op
		expected, _ := op.fields["if_value_base64"].(string)
		size += (len(op.key)+len(op.value))/3*4 + len(expected) + itemOverheadBytes
		if i == maxBatchItems || i > 0 && size > maxBatchBytes {
			return i
		}
	}
	return len(items)
}

type batchItem struct {
	op     Op
	result *Result
	id     writeID
}

type itemReply struct {
	problem
	wireEntry
}

type batchReply struct {
	Results []itemReply
	Session string
	Clock   int64
}

func (b batchReply) valid() bool {
	isEmpty := func(item itemReply) bool { return item.Code == "" && !item.valid() }
	return !slices.ContainsFunc(b.Results, isEmpty)
}

// runChunk fills in all results. It also returns the error of a request that failed as a whole.
func (c *Client) runChunk(ctx context.Context, chunk []batchItem) error {
	var items []batchItem
	var singles []func()
	for _, item := range chunk {
		if op := item.op; op.verb == "" || op.err != nil || op.needsRaw() {
			singles = append(singles, func() { *item.result = c.begin(ctx).do(op) })
		} else {
			items = append(items, item)
		}
	}
	k := c.begin(ctx)
	replies, err := k.sendBatch(items)
	for err != nil && k.retries.isKeyspaceChanged() && c.pin.release(writeIDs(items)...) {
		items = k.recall(items)
		k.id, k.retries = writeID{}, retries{}
		replies, err = k.sendBatch(items)
	}
	var retried []func()
	for i, item := range items {
		if err == nil && replies[i].Code == "" {
			*item.result = item.op.result(replies[i].wireEntry)
			continue
		}
		own, writes := *k, item.op.verb != "get"
		own.id, own.retries.inDoubt = item.id, writes && k.retries.inDoubt
		switch {
		case err != nil && !k.retries.inDoubt:
			item.result.Err = err
		case err == nil && !writes && replies[i].Code == ErrInvalidArgument.Code:
			// The value is too large for a batch.
			singles = append(singles, func() { *item.result = c.begin(ctx).do(item.op) })
		case err == nil && own.record(replies[i].failure(writes)):
			retried = append(retried, func() { *item.result = own.do(item.op) })
		default:
			item.result.Err = own.settleable(own.giveUp(), func(k *call) (Result, error) {
				result := k.do(item.op)
				return result, result.Err
			})
		}
	}
	runConcurrently(append(retried, singles...))
	return err
}

func writeIDs(items []batchItem) (ids []string) {
	for _, item := range items {
		if item.id.text != "" {
			ids = append(ids, item.id.text)
		}
	}
	return ids
}

// recall finds the writes that a proxy has delivered before a swap, and returns the items to send.
// Each is sent alone, unpinned and with its id, so that the response names its keyspace. If none
// was applied, the batch starts over.
func (k *call) recall(items []batchItem) (rest []batchItem) {
	var mu sync.Mutex // guards k, whose deadline moves while the writes make progress
	var writes []func()
	for _, item := range items {
		if item.op.verb == "get" {
			continue
		}
		writes = append(writes, func() {
			mu.Lock()
			own := *k
			mu.Unlock()
			own.id, own.retries = item.id, retries{keepsID: true}
			*item.result = own.do(item.op)
			if last := own.retries.last; item.result.Err == nil || last != nil && last.settled {
				mu.Lock()
				k.deadline = k.client.begin(k.ctx).deadline
				mu.Unlock()
			}
		})
	}
	runConcurrently(writes)
	for _, item := range items {
		if item.op.verb == "get" || errors.Is(item.result.Err, errNotApplied) {
			rest = append(rest, item)
		}
	}
	if len(rest) == len(items) {
		k.client.pin.reset()
	}
	return rest
}

// sendBatch gives the writes their ids, and retries the request until a response arrives.
func (k *call) sendBatch(items []batchItem) (replies []itemReply, err error) {
	if len(items) == 0 {
		return nil, nil
	}
	c := k.client
	r := c.kvRequest(http.MethodPost, ":batch")
	maxBytes := int64(len(items)+1) * maxReplyBytes
	for _, item := range items {
		if item.op.verb == "get" {
			maxBytes += maxReadItemBytes
		} else {
			r.writes = true
		}
	}
	err = k.run(func(k *call) *failure {
		if k.id.text == "" {
			if f := k.encodeBatch(r, items); f != nil {
				return f
			}
		}
		if r.writes {
			r.set("elapsed_millis", decimal(time.Since(k.id.created).Milliseconds()))
		}
		started := time.Now()
		reply, res, f := fetch[batchReply](k, r, maxBytes)
		if f != nil {
			return f
		}
		if len(reply.Results) != len(items) {
			return res.foreign()
		}
		k.extendIfUsedUp(started)
		c.clock.observe(c.keyspace, reply.Clock)
		c.session.advance(reply.Session)
		replies = reply.Results
		return nil
	})
	return replies, err
}

func (k *call) encodeBatch(r *request, items []batchItem) (f *failure) {
	var e estimate
	if r.writes {
		if e, f = k.estimate(); f != nil {
			return f
		}
	}
	now, encoded := time.Now(), make([]fields, len(items))
	for i, item := range items {
		encoded[i] = item.op.item()
		encoded[i]["op"] = item.op.verb
		if item.op.verb != "get" {
			k.id = k.client.clock.generate(e, now)
			items[i].id, encoded[i]["write_id"] = k.id, k.id.text
		}
	}
	r.setJSON(fields{"items": encoded}.encode())
	return nil
}

func runConcurrently(tasks []func()) {
	var running sync.WaitGroup
	slots := make(chan struct{}, maxSingles)
	for _, task := range tasks {
		slots <- struct{}{}
		running.Go(func() {
			task()
			<-slots
		})
	}
	running.Wait()
}
