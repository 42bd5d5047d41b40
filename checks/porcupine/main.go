// Records histories of registers through HTTP, S3 and Redis at every node, and has Porcupine check
// that they are linearizable. Run it under `dunlin chaos run`. With -transactions, a history covers
// several keys, which shows strict serializability.
//
// The exit code is 3 if a history is not linearizable, and 1 if the run proves nothing.
package main

import (
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"math"
	"math/rand/v2"
	"net/http"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/anishathalye/porcupine"
	"github.com/redis/go-redis/v9/logging"
)

// The search is exponential in a group's calls in doubt, so the clients move on to new groups.
const turnsPerGroup = 40

// They share this many groups at a time, so that a history spans the start or end of a fault.
const activeGroups = 8

type recorder struct {
	sync.Mutex
	began     time.Time
	histories map[string][]porcupine.Operation
	counts    map[string]int
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func (r *recorder) count(event string) {
	r.Lock()
	defer r.Unlock()
	r.counts[event]++
}

func (r *recorder) do(id int, through client, c call) result {
	began := time.Since(r.began)
	result := through.do(c)
	ended := time.Since(r.began)
	if result.outcome == unknown {
		ended = math.MaxInt64 / 2
	}
	r.Lock()
	defer r.Unlock()
	r.counts[fmt.Sprintf("%s/%s/%s", c.via, c.verb, result.outcome)]++
	// A refused write stays out, so a read of its value is a violation.
	if result.outcome == done || result.outcome != refused && c.verb != read {
		group, _, _ := strings.Cut(c.key, ".")
		r.histories[group] = append(r.histories[group], porcupine.Operation{
			ClientId: id, Input: c, Call: int64(began), Output: result, Return: int64(ended),
		})
	}
	return result
}

func (r *recorder) turn(id int, through client, via, key string) result {
	value, choice := newValue(), rand.IntN(3)
	if choice == 0 {
		return r.do(id, through, call{via, key, write, "", value, nil})
	}
	found := r.do(id, through, call{via, key, read, "", "", nil})
	if choice == 1 && found.outcome == done {
		return r.do(id, through, call{via, key, swap, found.value, value, nil})
	}
	return found
}

func main() {
	readLevel := flag.String("reads", "serial", "consistency level of reads")
	duration := flag.Duration("for", 30*time.Second, "length of the run")
	transacts := flag.Bool("transactions", false, "also run transactions on the keys")
	splits := flag.Bool("split", false, "send a transaction's puts one by one, which is not atomic")
	flag.Parse()
	logging.Disable()
	var cluster struct {
		Nodes []struct{ HTTP, S3, Redis string }
	}
	must(0, json.NewDecoder(must(http.Get(os.Getenv("DUNLIN_CHAOS_URL"))).Body).Decode(&cluster))

	r := recorder{
		began: time.Now(), histories: map[string][]porcupine.Operation{}, counts: map[string]int{},
	}
	interfaces := []string{"http", "s3", "redis"}
	t, keys := transactor{splits: *splits, count: r.count}, 1
	for _, node := range cluster.Nodes {
		t.nodes = append(t.nodes, node.HTTP)
	}
	var required []string
	require := func(via, kinds string) {
		for kind := range strings.FieldsSeq(kinds) {
			required = append(required, via+"/"+kind)
		}
	}
	for _, via := range interfaces {
		require(via, "read/done write/done swap/done")
		if !*transacts {
			require(via, "swap/mismatch write/unknown")
		}
	}
	if *transacts {
		keys = groupKeys
		require("mset", "write/done")
		require("transact", "read/done write/done swap/done swap/mismatch resent/done asked/refused")
		require("transact", "transfer/done transfer/mismatch transfer/unknown")
	}
	var turns atomic.Int64
	var running sync.WaitGroup
	for n, node := range cluster.Nodes {
		for i, through := range []client{
			newWeb("http://"+node.HTTP+"/v1/kv/default/", *readLevel, false),
			newWeb("http://"+node.S3+"/default/", *readLevel, true),
			newResp(node.Redis, *readLevel),
		} {
			running.Go(func() {
				for time.Since(r.began) < *duration {
					group := fmt.Sprint("r", turns.Add(1)/(turnsPerGroup*activeGroups), "-", rand.IntN(activeGroups))
					var ended result
					if *transacts && rand.IntN(3) > 0 {
						ended = r.transact(3*n+i, t, through, group)
					} else {
						ended = r.turn(3*n+i, through, interfaces[i], keyOf(group, rand.IntN(keys)))
					}
					if ended.outcome == refused {
						time.Sleep(50 * time.Millisecond)
					}
				}
			})
		}
	}
	running.Wait()

	// A last read shows what later faults have done to each key.
	last := newWeb("http://"+cluster.Nodes[0].HTTP+"/v1/kv/default/", *readLevel, false)
	deadline, calls := time.Now().Add(3*time.Minute), 0
	for group := range r.histories {
		for index := range keys {
			key := keyOf(group, index)
			for r.do(3*len(cluster.Nodes), last, call{"last", key, read, "", "", nil}).outcome != done {
				if time.Now().After(deadline) {
					log.Fatalf("%s cannot be read", key)
				}
				time.Sleep(10 * time.Millisecond)
			}
		}
	}
	fmt.Println(r.counts)
	for key, history := range r.histories {
		calls += len(history)
		switch verdict, info := porcupine.CheckOperationsVerbose(registers, history, time.Minute); verdict {
		case porcupine.Illegal:
			must(0, porcupine.VisualizePath(registers, info, "porcupine.html"))
			fmt.Printf("the history of %s is not linearizable: see porcupine.html\n", key)
			os.Exit(3)
		case porcupine.Unknown:
			log.Fatalf("Porcupine has timed out on %s", key)
		}
	}
	for _, event := range required {
		if r.counts[event] == 0 {
			log.Fatalf("the run has no %s", event)
		}
	}
	fmt.Printf("%d calls on %d keys are linearizable\n", calls, keys*len(r.histories))
}
