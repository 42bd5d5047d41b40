//go:build unix

package dunlin_test

import (
	"bytes"
	"context"
	"io"
	"testing"
	"testing/iotest"
	"time"

	"dunlin.invalid/dunlin"
	"dunlin.invalid/dunlin/dunlintest"
)

func expectValue(t *testing.T, db *dunlin.Client, key, want string) {
	t.Helper()
	if got, err := db.Get(context.Background(), key); err != nil || string(got.Value) != want {
		t.Fatalf("got %.20q and %v, want %.20q", got.Value, err, want)
	}
}

func TestCluster(t *testing.T) {
	cluster := dunlintest.Start(t, dunlintest.Options{})
	ctx, db := context.Background(), cluster.Client(t)
	large := bytes.Repeat([]byte("x"), 300<<10)

	t.Run("lost replies", func(t *testing.T) {
		fault := dunlintest.Fault{Kind: dunlintest.LoseReply, Only: "writes", Rate: 1}
		end := cluster.Inject(t, fault)
		expect(t, errOf(db.WithTimeout(time.Second).Incr(ctx, "doubt", 1)), dunlin.ErrInDoubt)
		end()
		fault.Count, fault.For = 2, time.Minute
		cluster.Inject(t, fault)
		expect(t, errOf(db.Incr(ctx, "n", 5, dunlin.TTLIfNew(time.Hour))), nil)
		cluster.Heal(t)
		expectValue(t, cluster.Client(t, 2), "n", "5")
	})

	t.Run("update tells nil from empty", func(t *testing.T) {
		toggle := func(old []byte) ([]byte, error) {
			if old == nil {
				return []byte{}, nil
			}
			return nil, nil
		}
		expect(t, errOf(db.Update(ctx, "toggle", toggle)), nil)
		expectValue(t, db, "toggle", "")
		expect(t, errOf(db.Update(ctx, "toggle", toggle)), nil)
		expect(t, errOf(db.Get(ctx, "toggle")), dunlin.ErrNotFound)
	})

	t.Run("a failed or blocked reader stores nothing", func(t *testing.T) {
		failing := io.MultiReader(bytes.NewReader(large), iotest.ErrReader(io.ErrUnexpectedEOF))
		expect(t, errOf(db.Upload(ctx, "file", failing)), io.ErrUnexpectedEOF)
		blocked, writer := io.Pipe()
		defer writer.Close()
		short, cancel := context.WithCancel(ctx)
		go func() {
			_, _ = writer.Write(large)
			_, _ = writer.Write(large)
			cancel()
		}()
		expect(t, errOf(db.Upload(short, "file", blocked)), &dunlin.Error{Code: "CANCELLED"})
		expect(t, errOf(db.Get(ctx, "file")), dunlin.ErrNotFound)
	})

	t.Run("a mixed batch in a session", func(t *testing.T) {
		session := db.Session("")
		results, err := session.Batch(ctx, dunlin.GetOp("none"), dunlin.IncrOp("sum", 2),
			dunlin.PutOp("large", large), dunlin.DeleteOp("none", dunlin.IfPresent()))
		expect(t, err, dunlin.ErrConditionFailed)
		expect(t, results[0].Err, dunlin.ErrNotFound)
		expectValue(t, session, "large", string(large))
		expectValue(t, db.At(dunlin.Bounded(time.Millisecond)), "sum", "2")
	})

	t.Run("a watch resumes from its token", func(t *testing.T) {
		first, err := db.Watch(ctx, dunlin.WatchOptions{Key: "watched"})
		expect(t, err, nil)
		first.Close()
		expect(t, errOf(first.Next(ctx)), dunlin.ErrClosed)
		expect(t, errOf(db.Put(ctx, "watched", large)), nil)
		second, err := db.Watch(ctx, dunlin.WatchOptions{Key: "watched", Resume: first.Token()})
		expect(t, err, nil)
		defer second.Close()
		for change, err := range second.Changes(ctx) {
			if expect(t, err, nil); !bytes.Equal(change.Value, large) {
				t.Errorf("got a %s of %d bytes", change.Type, len(change.Value))
			}
			break
		}
	})

	t.Run("a broken lock ends its context and is fenced", func(t *testing.T) {
		options := dunlin.LockOptions{Lease: 2 * time.Second, Wait: dunlin.Forever}
		old, err := db.Lock(ctx, "job", options)
		expect(t, err, nil)
		expect(t, db.At(dunlin.Serial).Delete(ctx, "lock:job"), nil)
		<-old.Context().Done()
		expect(t, context.Cause(old.Context()), dunlin.ErrLockLost)
		next, err := db.Lock(ctx, "job", options)
		expect(t, err, nil)
		expect(t, errOf(db.Put(ctx, "fence", []byte(next.Token()), dunlin.IfAfter())), nil)
		_, err = db.Put(ctx, "fence", []byte(old.Token()), dunlin.IfAfter())
		expect(t, err, dunlin.ErrConditionFailed)
		expect(t, next.Release(next.Context()), nil)
	})
}
