package dunlin

import (
	"context"
	"encoding/json"
	"io"
	"net/http"
	"strings"
)

// maxReplyBytes limits a response that contains no values.
const maxReplyBytes = 64 << 10

// maxProblemBytes fits the 512 KiB of values of a failed transaction, at six bytes of JSON for one.
const maxProblemBytes = 4 << 20

type response struct {
	*http.Response
	ctx      context.Context
	cancel   context.CancelCauseFunc
	watchdog *watchdog
	url      string
	writes   bool
}

// A problem is an error as a node sends it.
type problem struct {
	Status  int          `json:"status"`
	Code    string       `json:"code"`
	Detail  string       `json:"detail"`
	InDoubt *bool        `json:"in_doubt"`
	Settled bool         `json:"settled"`
	Retry   string       `json:"retry"`
	Failed  []failedItem `json:"failed"`

	KeyspaceChanged bool `json:"keyspace_changed"`
}

type failedItem struct {
	Index   int
	Current *wireEntry
}

func (p problem) failure(writes bool) *failure {
	if p.InDoubt == nil && p.Code == ErrInvalidArgument.Code {
		return &failure{kind: unusable, err: errorf("VERSION_MISMATCH",
			"the node is too old, so upgrade it to 0.1.2 or later. It said: %s", p.Detail)}
	}
	var failed []int
	var current map[int]Current
	for _, item := range p.Failed {
		failed = append(failed, item.Index)
		if item.Current != nil {
			if current == nil {
				current = map[int]Current{}
			}
			current[item.Index] = Current{item.Current.entry().Value, item.Current.Version}
		}
	}
	return &failure{
		kind:     answered,
		err:      &Error{Code: p.Code, Detail: p.Detail, FailedItems: failed, CurrentValues: current},
		status:   p.Status,
		mayApply: writes && p.InDoubt != nil && *p.InDoubt,
		settled:  p.Settled,
		retry:    p.Retry,

		keyspaceChanged: p.KeyspaceChanged && (p.InDoubt == nil || !*p.InDoubt),
	}
}

func (r *response) Read(p []byte) (int, error) { return r.watchdog.receive(r.Body, p) }

func (r *response) close() {
	r.Body.Close()
	r.cancel(nil)
}

func (r *response) hasType(name string) bool {
	return strings.HasPrefix(r.Header.Get("Content-Type"), name)
}

func (r *response) version() (Version, *failure) {
	version := Version(strings.Trim(strings.TrimPrefix(r.Header.Get("ETag"), "W/"), `"`))
	if !version.valid() {
		return "", r.foreign()
	}
	return version, nil
}

func (r *response) decode(mediaType string, into any, maxBytes int64) *failure {
	if !r.hasType(mediaType) {
		return r.foreign()
	}
	if err := json.NewDecoder(io.LimitReader(r, maxBytes)).Decode(into); err != nil {
		return r.incomplete(err)
	}
	// Reaching the end keeps the connection open. The result is complete either way.
	_, _ = io.CopyN(io.Discard, r, 64)
	return nil
}

// refusal classifies a response with an error status.
func (r *response) refusal() *failure {
	var body json.RawMessage
	if f := r.decode("application/problem+json", &body, maxProblemBytes); f != nil {
		return f
	}
	var p problem
	if json.Unmarshal(body, &p) != nil || p.Code == "" || p.Status != r.StatusCode ||
		p.InDoubt == nil && isAmbiguous(p.Status) {
		return r.foreign()
	}
	return p.failure(r.writes)
}

// isAmbiguous reports whether a proxy may send this status after it has delivered the request.
func isAmbiguous(status int) bool {
	return status/100 == 2 || status >= 500 || status == http.StatusRequestTimeout || status == 499
}

// foreign classifies a response that is not Dunlin's.
func (r *response) foreign() *failure {
	f := &failure{err: errorf("BAD_FRAME",
		"%s sent a %d that is not Dunlin's: check the URL and proxy", r.url, r.StatusCode)}
	if r.StatusCode >= 500 {
		f.err.Code = ErrConnect.Code
	}
	if isAmbiguous(r.StatusCode) {
		f.kind, f.mayApply = lost, r.writes
	}
	return f
}

func (r *response) incomplete(err error) *failure {
	if err == io.EOF {
		err = io.ErrUnexpectedEOF
	}
	detail := ErrConnect.with("no complete response from %s: %w", r.url, r.reason(err))
	if r.ctx.Err() != nil {
		detail.Code = ErrReadTimeout.Code
	}
	return &failure{kind: lost, err: detail, mayApply: r.writes}
}

// reason keeps a timeout from looking like a cancellation by the caller.
func (r *response) reason(err error) error {
	if context.Cause(r.ctx) == errSilent {
		return errSilent
	}
	return err
}
