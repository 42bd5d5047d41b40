package dunlin

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"sync"
	"time"
)

const (
	estimateLifetime = time.Second
	wantedSamples    = 3
	maxFloorLead     = 20 * time.Second
	// A sample lags by up to its round trip, so a slow one could backdate later writes.
	maxRoundTrip = 2 * time.Millisecond
)

// idClock generates write ids from the cluster's time. It only subtracts the times that it is
// given, so it depends on the monotonic clock alone.
type idClock struct {
	mu          sync.Mutex
	floorMicros map[string]int64
	estimates   map[string]estimate
}

// An estimate is the cluster's time at the instant of the first sample.
type estimate struct {
	keyspace string
	first    time.Time
	micros   int64
	samples  int
	basis    string
}

type hello struct {
	TimeMicros int64  `json:"time_micros"`
	Basis      string `json:"basis"`
}

func (h hello) valid() bool { return h.TimeMicros > 0 }

type writeID struct {
	text    string
	created time.Time
}

func (e estimate) expired(now time.Time) bool { return now.Sub(e.first) >= estimateLifetime }

// observe orders a keyspace's later ids after a clock that a node has reported.
func (c *idClock) observe(keyspace string, micros int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.raise(keyspace, micros)
}

// raise needs the mutex.
func (c *idClock) raise(keyspace string, micros int64) {
	if c.floorMicros == nil {
		c.floorMicros = map[string]int64{}
	}
	if micros > c.floorMicros[keyspace] {
		c.floorMicros[keyspace] = micros
	}
}

// current returns a keyspace's estimate, and whether it is usable without another sample.
func (c *idClock) current(keyspace string, now time.Time) (estimate, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	e := c.estimates[keyspace]
	return e, e.samples >= wantedSamples && !e.expired(now)
}

func (c *idClock) sample(keyspace string, h hello, clock int64, asked, now time.Time) estimate {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.floorMicros[keyspace]-h.TimeMicros > maxFloorLead.Microseconds() {
		c.floorMicros[keyspace] = clock
	}
	if c.estimates == nil {
		c.estimates = map[string]estimate{}
	}
	maps.DeleteFunc(c.estimates, func(_ string, e estimate) bool { return e.expired(now) })
	e, ok := c.estimates[keyspace]
	if !ok {
		e.keyspace, e.first = keyspace, now
	}
	e.micros = max(e.micros, h.TimeMicros-now.Sub(e.first).Microseconds())
	e.basis = h.Basis
	if now.Sub(asked) <= maxRoundTrip {
		e.samples++
	}
	c.estimates[keyspace] = e
	return e
}

func (c *idClock) forget(keyspace string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.estimates, keyspace)
}

func (c *idClock) generate(e estimate, now time.Time) writeID {
	c.mu.Lock()
	defer c.mu.Unlock()
	micros := max(c.floorMicros[e.keyspace]+1, e.micros+now.Sub(e.first).Microseconds())
	c.raise(e.keyspace, micros)
	return writeID{fmt.Sprintf("%d.%016x.%s", micros, rand.Uint64(), e.basis), now}
}
