package main

import (
	"context"
	"errors"
	"io"
	"log"
	"net"
	"net/http"
	"regexp"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"
)

const timeout = 2 * time.Second

// The error codes that these faults may cause. Any other one fails the run.
var (
	inDoubt   = regexp.MustCompile(`\b(TIMEOUT|OUTCOME_UNKNOWN)\b`)
	transient = regexp.MustCompile(
		`\b(UNAVAILABLE|READ_TIMEOUT|NOT_READY|SHUTTING_DOWN|OVERLOADED|DISK_FULL|` +
			`CLOCK_SKEW|REDRAW|NOT_APPLIED|CONNECT)\b`)
)

// A client talks to one interface of one node, and never resends a write. Its swap expects what it
// has just read.
type client interface {
	do(call) result
}

// lost classifies an error of the connection.
func lost(err error) result {
	if failed, ok := errors.AsType[*net.OpError](err); ok && failed.Op == "dial" {
		return result{outcome: refused}
	}
	return result{outcome: unknown}
}

// web speaks Dunlin's HTTP API or S3, which a dev cluster accepts without a signature.
type web struct {
	base, readLevel, etag string
	isS3                  bool
	http                  http.Client
}

func newWeb(base, readLevel string, isS3 bool) *web {
	connection := http.Client{Timeout: timeout, Transport: &http.Transport{}}
	return &web{base: base, readLevel: readLevel, isS3: isS3, http: connection}
}

func (w *web) do(c call) result {
	method, level := http.MethodPut, "serial"
	if c.verb == read {
		method, level = http.MethodGet, w.readLevel
	}
	request := must(http.NewRequest(method, w.base+c.key, strings.NewReader(c.value)))
	if w.isS3 {
		request.Header.Set("X-Dunlin-Consistency", level)
	} else {
		// The node gives up before the client does, so that its errors are judged too.
		request.URL.RawQuery = "timeout=1s&consistency=" + level
	}
	if c.verb == swap && c.expected == "" {
		request.Header.Set("If-None-Match", "*")
	} else if c.verb == swap {
		request.Header.Set("If-Match", w.etag)
	}
	response, err := w.http.Do(request)
	if err != nil {
		return lost(err)
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	switch status := response.StatusCode; {
	case err != nil || status >= 500 && status != http.StatusServiceUnavailable && inDoubt.Match(body):
		return result{outcome: unknown}
	case status < 300:
		w.etag = response.Header.Get("ETag")
		return result{outcome: done, value: string(body)}
	case status == http.StatusNotFound && c.verb == read:
		return result{outcome: done}
	case status == http.StatusPreconditionFailed || status == http.StatusNotFound:
		return result{outcome: mismatch}
	case !transient.Match(body):
		log.Fatalf("%v: %d %s", c, status, body)
	}
	return result{outcome: refused}
}

type resp struct{ reader, writer *redis.Client }

func newResp(address, readLevel string) resp {
	at := func(level string) *redis.Client {
		return redis.NewClient(&redis.Options{
			Addr: address, Username: level, Password: "any",
			MaxRetries: -1, DialerRetries: 1, ReadTimeout: timeout,
		})
	}
	return resp{at(readLevel), at("serial")}
}

func (r resp) do(c call) result {
	connection, words := r.writer, []any{"SET", c.key, c.value}
	switch {
	case c.items != nil:
		words = []any{"MSET"}
		for _, it := range c.items {
			words = append(words, it.Key, it.Value)
		}
	case c.verb == read:
		connection, words = r.reader, []any{"GET", c.key}
	case c.verb == swap && c.expected == "":
		words = append(words, "NX")
	case c.verb == swap:
		words = append(words, "IFEQ", c.expected)
	}
	value, err := connection.Do(context.Background(), words...).Text()
	_, isReply := errors.AsType[redis.Error](err)
	switch {
	case err == nil || err == redis.Nil && c.verb == read:
		return result{outcome: done, value: value}
	case err == redis.Nil:
		return result{outcome: mismatch}
	case redis.HasErrorPrefix(err, "TRYAGAIN") || redis.HasErrorPrefix(err, "OOM"):
		return result{outcome: refused}
	case isReply && !redis.HasErrorPrefix(err, "UNKNOWN"):
		log.Fatalf("%v: %v", c, err)
	}
	return lost(err)
}
