//go:build unix

package dunlintest

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net/http"
	"testing"
	"time"
)

// A Kind is a kind of fault.
type Kind string

// Kinds of faults, with the fields of [Fault] that they use beside Nodes and For.
const (
	Kill      Kind = "kill"       // SIGKILL; the node restarts when the fault ends
	Stop      Kind = "stop"       // the same with SIGTERM
	Pause     Kind = "pause"      // SIGSTOP
	Partition Kind = "partition"  // drops all packets between nodes: Peers, OneWay
	Delay     Kind = "delay"      // delays them: Peers, OneWay, By
	Loss      Kind = "loss"       // drops some of them: Peers, OneWay, Rate
	Lag       Kind = "lag"        // delays replication to the node, which gets reads at One: By
	DiskSlow  Kind = "disk-slow"  // delays each sync: By
	DiskFull  Kind = "disk-full"  // refuses new values
	Clock     Kind = "clock"      // skews the clock: By
	LoseReply Kind = "lose-reply" // runs requests without replying: Rate, Count, Only, Stall
	Cut       Kind = "cut"        // closes connections before requests run: the same, and After
)

// A Fault describes what to break. Zero fields get the defaults of `dunlin chaos`.
type Fault struct {
	Kind   Kind          `json:"fault"`
	Nodes  []int         `json:"nodes,omitempty"`   // counted from 1
	Peers  []int         `json:"peers,omitempty"`   // the other ends of the links
	OneWay bool          `json:"one_way,omitempty"` // affects only one direction
	Rate   float64       `json:"rate,omitempty"`    // the share to affect, up to 1
	Count  int           `json:"count,omitempty"`   // the number of requests to affect
	Only   string        `json:"only,omitempty"`    // "reads" or "writes"
	After  int64         `json:"after,omitempty"`   // bytes to transfer before a cut
	By     time.Duration `json:"-"`                 // the delay or skew
	Stall  time.Duration `json:"-"`                 // silence before the connection closes
	For    time.Duration `json:"-"`                 // ends the fault automatically
}

// Inject returns once the fault is in force. end ends it, without waiting for recovery.
func (c *Cluster) Inject(t testing.TB, fault Fault) (end func()) {
	t.Helper()
	body, err := json.Marshal(struct {
		Fault
		By    string `json:"by,omitempty"`
		Stall string `json:"stall,omitempty"`
		For   string `json:"for,omitempty"`
	}{fault, millis(fault.By), millis(fault.Stall), millis(fault.For)})
	must(t, "invalid fault", err)
	id := c.call(t, http.MethodPost, "/faults", body)
	return func() {
		t.Helper()
		c.call(t, http.MethodDelete, fmt.Sprint("/faults/", id), nil)
	}
}

// Heal ends all faults, and waits until all nodes are ready and their replicas are in sync.
func (c *Cluster) Heal(t testing.TB) {
	t.Helper()
	c.call(t, http.MethodDelete, "/faults", nil)
}

func (c *Cluster) call(t testing.TB, method, path string, body []byte) (id int) {
	t.Helper()
	request, err := http.NewRequest(method, c.faultAPI+path, bytes.NewReader(body))
	must(t, "invalid fault API", err)
	// Tests may have replaced the default transport.
	client := http.Client{Timeout: timeout, Transport: &http.Transport{DisableKeepAlives: true}}
	response, err := client.Do(request)
	must(t, "cannot reach the fault API", err)
	defer response.Body.Close()
	var reply struct {
		Code, Message string
		ID            int
	}
	must(t, "invalid response from the fault API", json.NewDecoder(response.Body).Decode(&reply))
	if reply.Code != "OK" {
		t.Fatalf("dunlintest: %s [%s]", reply.Message, reply.Code)
	}
	return reply.ID
}

func millis(d time.Duration) string {
	if d == 0 {
		return ""
	}
	return fmt.Sprint(d.Milliseconds(), "ms")
}
