package dunlin_test

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"dunlin.invalid/dunlin"
)

func expect(t *testing.T, got, want error) {
	t.Helper()
	if !errors.Is(got, want) {
		t.Fatalf("got the error %v, want %v", got, want)
	}
}

func errOf[T any](_ T, err error) error { return err }

func mock(t *testing.T, handler http.HandlerFunc) *dunlin.Client {
	server := httptest.NewServer(handler)
	t.Cleanup(server.Close)
	db, err := dunlin.New(dunlin.Config{URLs: []string{server.URL}, Token: dunlin.NoToken})
	expect(t, err, nil)
	t.Cleanup(func() { db.Close() })
	return db
}

func TestInvalidURLs(t *testing.T) {
	for _, url := range []string{
		"", "db.invalid:7480", "http://me:secret@db.invalid", "http://db.invalid?a",
		"http://db.invalid:99999", "http://db.invalid/v1/kv/default",
	} {
		t.Setenv("DUNLIN_URL", url)
		_, err := dunlin.New(dunlin.Config{})
		if !errors.Is(err, dunlin.ErrInvalidConfig) || strings.Contains(err.Error(), "secret") {
			t.Errorf("%q: %v", url, err)
		}
	}
}

func TestInvalidCallsSendNothing(t *testing.T) {
	ctx := context.Background()
	db := mock(t, func(_ http.ResponseWriter, r *http.Request) { t.Error("sent", r.URL) })
	for _, option := range []dunlin.Option{
		dunlin.IfVersion(""), dunlin.IfVersion(`", *`), dunlin.TTL(0), dunlin.Max(1),
		dunlin.KeepTTL(), dunlin.TTLIfNew(time.Hour),
	} {
		expect(t, errOf(db.Put(ctx, "a", nil, option)), dunlin.ErrInvalidArgument)
	}
	expect(t, db.Delete(ctx, ""), &dunlin.Error{Code: "INVALID_KEY"})
	expect(t, db.In("").Delete(ctx, "a"), dunlin.ErrInvalidArgument)
	expect(t, errOf(db.Batch(ctx, dunlin.Op{})), dunlin.ErrInvalidArgument)
	expect(t, errOf(db.Session("a\r\nb: c").Get(ctx, "a")), dunlin.ErrInvalidArgument)
	db.Close()
	expect(t, db.Delete(ctx, "a"), dunlin.ErrClosed)
}

func TestForeignServers(t *testing.T) {
	ctx, foreign := context.Background(), &dunlin.Error{Code: "BAD_FRAME"}
	for _, status := range []int{200, 307, 404} {
		var requests atomic.Int32
		db := mock(t, func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/elsewhere" {
				t.Error("followed a redirect")
			}
			// This ends the retries after a foreign success.
			if status == 200 && requests.Add(1)%2 == 0 {
				http.NotFound(w, r)
				return
			}
			w.Header().Set("Location", "/elsewhere")
			w.WriteHeader(status)
			for err := error(nil); err == nil; {
				_, err = w.Write(make([]byte, 4096))
			}
		})
		expect(t, errOf(db.Get(ctx, "a")), foreign)
		expect(t, errOf(db.Put(ctx, "a", nil)), foreign)
		expect(t, errOf(db.Watch(ctx, dunlin.WatchOptions{})), foreign)
		expect(t, errOf(db.Lock(ctx, "a", dunlin.LockOptions{})), foreign)
	}
}

func TestContextDeadline(t *testing.T) {
	db := mock(t, func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() })
	for _, call := range []func(context.Context) error{
		func(ctx context.Context) error { return db.Delete(ctx, "a") },
		func(ctx context.Context) error { return errOf(db.Watch(ctx, dunlin.WatchOptions{})) },
	} {
		ctx, cancel := context.WithTimeout(context.Background(), 50*time.Millisecond)
		expect(t, call(ctx), context.DeadlineExceeded)
		cancel()
	}
}
