package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"log"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"time"
)

// Values and amounts are random numbers below this, so a key never has a value twice.
const maxNumber int64 = 1e15

const maxAttempts = 6

// transactor sends transactions over HTTP. In doubt, it resends the id to any node, asks for the
// outcome, or gives up.
type transactor struct {
	nodes []string
	// The control: it sends each put of a transaction separately.
	splits bool
	count  func(event string)
}

type answer struct {
	Applied, Settled bool
	InDoubt          bool   `json:"in_doubt"`
	RefusedWith      string `json:"refused_with"`
	Code, Detail     string
	Failed           []struct{ Index int }
	Results          []struct {
		Value, Version string
		Number         json.Number
	}
}

func (t transactor) send(method, path, id string, body []byte) (a answer) {
	// The short timeout interrupts a transaction between its steps.
	limit := "1s"
	if rand.IntN(8) == 0 {
		limit = fmt.Sprint(1+rand.IntN(20), "ms")
	}
	url := "http://" + t.nodes[rand.IntN(len(t.nodes))] + path + "timeout=" + limit
	request := must(http.NewRequest(method, url, bytes.NewReader(body)))
	// Otherwise Go would resend it unnoticed.
	request.GetBody = nil
	if method == http.MethodPost {
		request.Header.Set("Content-Type", "application/json")
		request.Header.Set("Idempotency-Key", id)
	}
	response, err := (&http.Client{Timeout: timeout}).Do(request)
	if err == nil {
		defer response.Body.Close()
		err = json.NewDecoder(response.Body).Decode(&a)
	}
	switch {
	case err != nil:
		return answer{InDoubt: lost(err).outcome == unknown}
	case response.StatusCode == http.StatusOK:
		a.Settled = true
	case !a.Settled && !inDoubt.MatchString(a.Code) && !transient.MatchString(a.Code):
		log.Fatalf("%s %s: %+v", url, body, a)
	}
	return a
}

func (a answer) result() result {
	var values, versions []string
	for _, it := range a.Results {
		values, versions = append(values, it.Value+it.Number.String()), append(versions, it.Version)
	}
	for _, it := range a.Failed {
		values = append(values, fmt.Sprint(it.Index))
	}
	switch {
	case a.Applied:
		return result{done, strings.Join(values, ","), versions}
	case a.Failed != nil:
		return result{outcome: mismatch, value: strings.Join(values, ",")}
	}
	return result{outcome: refused}
}

func (t transactor) do(c call) result {
	if t.splits && c.verb == write {
		for part := range slices.Chunk(c.items, 1) {
			for t.do(call{items: part}).outcome != done {
			}
		}
		return result{outcome: done}
	}
	now := time.Now().UnixMilli()
	uuid := fmt.Sprintf("%08x-%04x-7000-8000-%012x", now>>16, now&0xffff, rand.Int64N(1<<48))
	body, ending := must(json.Marshal(map[string]any{"items": c.items})), refused
	for range maxAttempts {
		how, a := "resent", answer{}
		if ending == unknown && rand.IntN(3) == 0 {
			how, a = "asked", t.send(http.MethodGet, "/v1/transactions/default?outcome="+uuid+"&", "", nil)
		} else {
			a = t.send(http.MethodPost, "/v1/kv/default:transact?", uuid, body)
		}
		if a.Settled {
			if ending == unknown {
				t.count(fmt.Sprint("transact/", how, "/", a.result().outcome))
			}
			return a.result()
		}
		if a.InDoubt && a.RefusedWith == "" && c.verb != read {
			ending = unknown
		}
		if ending == refused || rand.IntN(8) == 0 {
			break
		}
	}
	return result{outcome: ending}
}

// transact runs a random transaction on a group's keys. A Redis client sends its puts as an MSET.
func (r *recorder) transact(id int, t transactor, through client, group string) result {
	var items []item
	for _, at := range rand.Perm(groupKeys)[:2+rand.IntN(groupKeys-1)] {
		items = append(items, item{Op: "get", Key: keyOf(group, at)})
	}
	c := call{via: "transact", key: group, verb: read, items: items}
	switch rand.IntN(6) {
	case 0, 1:
		amount := 1 + rand.Int64N(maxNumber/2)
		c.verb = transfer
		items[0] = item{Op: "incr", Key: items[0].Key, By: -amount, Min: "0"}
		items[1] = item{Op: "incr", Key: items[1].Key, By: amount, Max: json.Number(fmt.Sprint(maxNumber))}
	case 2:
		c.verb = write
		for i := range items {
			items[i].Op, items[i].Value = "put", newValue()
		}
		if _, isRedis := through.(resp); isRedis {
			c.via = "mset"
			return r.do(id, through, c)
		}
	case 3, 4:
		found := r.do(id, t, c)
		if found.outcome != done {
			return found
		}
		c.verb, c.items = swap, nil
		for i, value := range strings.Split(found.value, ",") {
			it := item{Op: []string{"put", "delete", "check"}[rand.IntN(3)], Key: items[i].Key}
			if it.Op == "put" {
				it.Value = newValue()
			}
			it.expected, it.IfAbsent = value, value == ""
			if value != "" && rand.IntN(2) == 0 {
				it.IfVersion = found.versions[i]
			} else {
				it.IfValue = value
			}
			c.items = append(c.items, it)
		}
	}
	return r.do(id, t, c)
}

func newValue() string { return fmt.Sprint(rand.Int64N(maxNumber)) }
