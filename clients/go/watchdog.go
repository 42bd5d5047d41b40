package dunlin

import (
	"io"
	"sync"
	"time"
)

// progressBytes is how much of a response restarts the timeout. A trickle does not.
const progressBytes = 16 << 10

// A watchdog aborts a request whose node stalls. It ignores time spent waiting for the application.
type watchdog struct {
	mu       sync.Mutex
	timer    *time.Timer
	sent     bool
	timeout  time.Duration
	expiry   time.Time     // while sending
	left     time.Duration // while receiving
	received int
}

type readerFunc func([]byte) (int, error)

func (f readerFunc) Read(p []byte) (int, error) { return f(p) }

func newWatchdog(timeout time.Duration, abort func()) *watchdog {
	timer := time.AfterFunc(timeout, abort)
	return &watchdog{timer: timer, timeout: timeout, expiry: time.Now().Add(timeout)}
}

// sending wraps a request's body, so that each read restarts the timeout.
func (w *watchdog) sending(body io.Reader) io.Reader {
	// The transport reads in its own goroutine, and may continue after an early response.
	whileSending := func(action func()) {
		w.mu.Lock()
		defer w.mu.Unlock()
		if !w.sent {
			w.expiry = time.Now().Add(w.timeout)
			action()
		}
	}
	return readerFunc(func(p []byte) (int, error) {
		whileSending(func() { w.timer.Stop() })
		defer whileSending(func() { w.timer.Reset(w.timeout) })
		return body.Read(p)
	})
}

func (w *watchdog) endSending() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.timer.Stop()
	w.sent, w.left = true, max(time.Until(w.expiry), maxGrace)
}

// receive reads from a response's body.
func (w *watchdog) receive(body io.Reader, p []byte) (int, error) {
	started := time.Now()
	w.timer.Reset(w.left)
	n, err := body.Read(p)
	w.timer.Stop()
	w.left -= time.Since(started)
	if w.received += n; w.received >= progressBytes {
		w.restart(w.timeout)
	}
	return n, err
}

// restart sets the timeout for the rest of a response.
func (w *watchdog) restart(timeout time.Duration) {
	w.timeout, w.left, w.received = timeout, timeout, 0
}
