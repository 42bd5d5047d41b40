// Driver connects the client to the suite in clients/conformance, whose README has the protocol.
package main

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"iter"
	"log"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"dunlin.invalid/dunlin"
)

type driver struct {
	client            *dunlin.Client
	sessions, handles sync.Map
	attempts          [][]any
}

var (
	superseded atomic.Bool
	lastError  atomic.Pointer[error]
)

func main() {
	var d driver
	in, out := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	for in.More() {
		var c command
		if err := in.Decode(&c); err != nil {
			log.Fatal(err)
		}
		if err := out.Encode(answer(d.run(c))); err != nil {
			log.Fatal(err)
		}
	}
}

func (d *driver) run(c command) (any, error) {
	if c.Op == "connect" {
		return nil, d.connect(c)
	}
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	if c.CancelAfter != nil {
		defer time.AfterFunc(c.CancelAfter.duration(), cancel).Stop()
	}
	db, key := d.view(c), string(c.Key)
	if c.Map != nil || c.Set != nil {
		return d.inCollection(ctx, db, c)
	}
	handle, _ := d.handles.Load(c.Name)
	switch c.Op {
	case "get":
		return found(db.Get(ctx, key))
	case "put":
		return db.Put(ctx, key, c.Value, c.options()...)
	case "delete":
		return nil, db.Delete(ctx, key, c.options()...)
	case "expire":
		return nil, db.Expire(ctx, key, c.ttl(), c.options()...)
	case "incr":
		return sum(db.Incr(ctx, key, c.by(), c.options()...))
	case "append":
		return nil, db.Append(ctx, key, c.Value, c.options()...)
	case "update":
		change := func(old []byte) ([]byte, error) { return append(old, c.Value...), nil }
		_, err := db.Update(ctx, key, change, c.options()...)
		return nil, err
	case "batch":
		results, _ := db.Batch(ctx, c.ops()...)
		return itemAnswers(c.Items, results), nil
	case "transact":
		results, err := db.Transact(ctx, c.ops()...)
		return itemAnswers(c.Items, results), err
	case "update_many":
		return nil, updateMany(ctx, db, c)
	case "scan":
		return entries(db.Scan(ctx, c.scanOptions()))
	case "upload":
		file, err := os.Open(c.Path)
		if err != nil {
			return nil, err
		}
		defer file.Close()
		if c.CloseAfter != nil {
			time.AfterFunc(c.CloseAfter.duration(), func() { db.Close() })
		}
		return db.Upload(ctx, key, file, c.options()...)
	case "download":
		return download(ctx, db, c)
	case "listing":
		return listing(ctx, db, string(c.Prefix))
	case "settle":
		if version, err := db.Settle(ctx, *lastError.Load()); version != "" || err != nil {
			return version, err
		}
		return nil, nil
	case "settle_result":
		result, err := db.SettleResult(ctx, *lastError.Load())
		if result.Version == "" {
			return nil, err
		}
		total, _ := sum(result.Sum, nil)
		return object{"version": result.Version, "sum": total}, nil
	case "session":
		d.sessions.Store(c.Name, db.Session(c.Token))
		return nil, nil
	case "session_token":
		return d.view(command{Session: c.Name}).SessionToken(), nil
	case "watch":
		options := dunlin.WatchOptions{Key: key, Prefix: string(c.Prefix), Initial: c.Initial}
		options.Resume = c.Resume
		watch, err := db.Watch(ctx, options)
		d.handles.Store(c.Name, watch)
		return nil, err
	case "watch_token":
		return handle.(*dunlin.Watch).Token(), nil
	case "next":
		change, err := handle.(*dunlin.Watch).Next(ctx)
		return object{"type": change.Type, "key": []byte(change.Key), "value": change.Value}, err
	case "lock":
		options := dunlin.LockOptions{Lease: c.Lease.duration(), Wait: c.Wait.duration()}
		lock, err := db.Lock(ctx, c.Name, options)
		if err != nil {
			return nil, unless(err, dunlin.ErrLockTaken)
		}
		d.handles.Store(c.Name, lock)
		return lock.Token(), nil
	case "held":
		return handle.(*dunlin.Lock).Held(), nil
	case "close":
		if lock, ok := handle.(*dunlin.Lock); ok {
			return nil, lock.Release(ctx)
		}
		return nil, handle.(*dunlin.Watch).Close()
	case "clock":
		return time.Now().UnixMilli(), nil
	case "attempts":
		return d.attempts, nil
	case "superseded":
		return superseded.Swap(false), nil
	case "parallel":
		return d.parallel(c.Items), nil
	}
	return nil, fmt.Errorf("unknown op %q", c.Op)
}

func (d *driver) connect(c command) (err error) {
	if d.client != nil {
		d.client.Close()
	}
	d.attempts = nil
	d.client, err = dunlin.New(dunlin.Config{
		URLs: c.URLs, Keyspace: c.Keyspace, Timeout: c.Timeout.duration(),
		Token: c.Token, CA: c.CA, Cert: c.Cert, Key: c.CertKey, MaxCalls: c.MaxCalls,
		Traceparent: func(context.Context) string { return c.Traceparent },
		OnAttempt: func(_ context.Context, a dunlin.Attempt) {
			if c.Traceparent != "" {
				d.attempts = append(d.attempts, []any{a.Method, a.Path, a.Retries, a.Status, a.Err != nil})
			}
		},
	})
	return err
}

func (d *driver) view(c command) *dunlin.Client {
	db := d.client
	if session, ok := d.sessions.Load(c.Session); ok {
		db = session.(*dunlin.Client)
	}
	if c.Keyspace != "" {
		db = db.In(c.Keyspace)
	}
	if c.Timeout != 0 {
		db = db.WithTimeout(c.Timeout.duration())
	}
	return db.At(c.Level)
}

func (d *driver) parallel(items []command) []object {
	answers := make([]object, len(items))
	var running sync.WaitGroup
	for i, item := range items {
		running.Go(func() {
			answers[i] = answer(d.run(item))
		})
	}
	running.Wait()
	return answers
}

func updateMany(ctx context.Context, db *dunlin.Client, c command) error {
	var keys []string
	for _, item := range c.Items {
		keys = append(keys, string(item.Key))
	}
	_, err := db.UpdateMany(ctx, keys, func(values [][]byte) ([][]byte, error) {
		for i, item := range c.Items {
			if values[i] = append(values[i], item.Value...); item.Op == "delete" {
				values[i] = nil
			}
		}
		return values, nil
	}, c.options()...)
	return err
}

func itemAnswers(items []command, results []dunlin.Result) []object {
	answers := make([]object, len(items))
	for i, result := range results {
		switch items[i].Op {
		case "get":
			answers[i] = answer(found(result.Entry, result.Err))
		case "put":
			answers[i] = answer(result.Version, result.Err)
		case "incr":
			answers[i] = answer(sum(result.Sum, result.Err))
		default:
			answers[i] = answer(nil, result.Err)
		}
	}
	return answers
}

func (c command) scanOptions() dunlin.ScanOptions {
	options := dunlin.ScanOptions{
		Prefix: string(c.Prefix), Start: string(c.Start), End: string(c.End),
		Order: dunlin.Ascending, Limit: c.Limit, KeysOnly: c.KeysOnly,
	}
	if c.Reverse {
		options.Order = dunlin.Descending
	}
	return options
}

func entries(scan iter.Seq2[dunlin.Entry, error]) (any, error) {
	entries := []object{}
	for e, err := range scan {
		if err != nil {
			return nil, err
		}
		entries = append(entries, entry(e))
	}
	return entries, nil
}

func download(ctx context.Context, db *dunlin.Client, c command) (any, error) {
	value, err := db.DownloadRange(ctx, string(c.Key), c.Offset, c.Length)
	if err != nil {
		return nil, unless(err, dunlin.ErrNotFound)
	}
	defer value.Close()
	hash := sha256.New()
	size, err := io.Copy(hash, value)
	return object{"len": size, "sha256": hex.EncodeToString(hash.Sum(nil))}, err
}

func listing(ctx context.Context, db *dunlin.Client, prefix string) (any, error) {
	watch, err := db.Watch(ctx, dunlin.WatchOptions{Prefix: prefix, Initial: true, Synced: true})
	if err != nil {
		return nil, err
	}
	defer watch.Close()
	for keys := []object{}; ; {
		switch change, err := watch.Next(ctx); {
		case err != nil || change.Type == dunlin.ChangeSynced:
			return keys, err
		case change.Type == dunlin.ChangePut:
			keys = append(keys, object{"key": []byte(change.Key)})
		}
	}
}

func unless(err, expected error) error {
	if errors.Is(err, expected) {
		return nil
	}
	return err
}
