package dunlin

import (
	"log"
	"strings"
	"testing"
)

func TestIgnoredLevelWarnsOnce(t *testing.T) {
	var logged strings.Builder
	defer log.SetOutput(log.Writer())
	log.SetOutput(&logged)
	db := &Client{cluster: &cluster{}}
	db.At(EachQuorum).viewFor(PutOp("k", nil))
	for _, level := range []Level{"", One, Quorum, All, All} {
		db.At(level).viewFor(IncrOp("k", 1))
	}
	if text := logged.String(); strings.Count(text, "\n") != 1 || !strings.Contains(text, "=all") {
		t.Fatalf("got %q, want one warning of the level all", text)
	}
}
