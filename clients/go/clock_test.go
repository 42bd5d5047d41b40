package dunlin

import (
	"regexp"
	"testing"
	"time"
)

func TestIDClock(t *testing.T) {
	var c idClock
	start := time.Now()
	at := func(micros time.Duration) time.Time { return start.Add(micros * time.Microsecond) }
	check := func(now time.Time, wantUsable bool, wantTime, wantBasis string) {
		t.Helper()
		e, usable := c.current("a", now)
		id, want := c.generate(e, now).text, "^"+wantTime+`\.[0-9a-f]{16}\.`+wantBasis+"$"
		if usable != wantUsable || !regexp.MustCompile(want).MatchString(id) {
			t.Errorf("got %s and %t, want %s and %t", id, usable, want, wantUsable)
		}
	}
	// The highest sample and the latest basis count.
	c.sample("a", hello{1000, "x"}, 0, at(0), at(0))
	c.sample("a", hello{1500, "x"}, 0, at(100), at(100))
	c.sample("a", hello{1400, "x"}, 0, at(-1901), at(100)) // too slow to be the third
	check(at(100), false, "1500", "x")
	c.sample("a", hello{1300, "y"}, 0, at(200), at(200))
	check(at(300), true, "1700", "y")
	if _, usable := c.current("b", at(300)); usable {
		t.Error("keyspaces share an estimate")
	}

	// Ids stay above the floor.
	check(at(300), true, "1701", "y")
	c.observe("a", 9000)
	check(at(300), true, "9001", "y")

	// An expired estimate and a floor from a wrong clock are replaced.
	check(at(1_000_000), false, "1001400", "y")
	c.observe("a", 60_000_000)
	c.sample("a", hello{2000, "z"}, 2500, at(1_000_000), at(1_000_000))
	check(at(1_000_000), false, "2501", "z")
}
