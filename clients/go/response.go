package dunlin

import (
	"cmp"
	"context"
	"encoding/json"
	"io"
	"net/http"
	"strings"
)

// maxReplyBytes limits a response that contains no values.
const maxReplyBytes = 64 << 10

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
	Status  int    `json:"status"`
	Code    string `json:"code"`
	Detail  string `json:"detail"`
	InDoubt *bool  `json:"in_doubt"`
	Settled bool   `json:"settled"`
	Retry   string `json:"retry"`
}

func (p problem) failure(writes bool) *failure {
	if p.InDoubt == nil && p.Code == ErrInvalidArgument.Code {
		return &failure{kind: unusable, err: errorf("VERSION_MISMATCH",
			"the node is too old, so upgrade it to 0.1.2 or later. It said: %s", p.Detail)}
	}
	inDoubt := p.Status >= 500
	if p.InDoubt != nil {
		inDoubt = *p.InDoubt
	}
	return &failure{
		kind:     answered,
		err:      &Error{Code: p.Code, Detail: p.Detail},
		status:   p.Status,
		mayApply: writes && inDoubt,
		settled:  p.Settled,
		retry:    p.Retry,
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

func (r *response) decode(into any, maxBytes int64) *failure {
	if !r.hasType("application/json") {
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
	if !r.hasType("application/problem+json") {
		return r.foreign()
	}
	body, err := io.ReadAll(io.LimitReader(r, maxReplyBytes))
	if err != nil {
		return r.incomplete(err)
	}
	var p problem
	if json.Unmarshal(body, &p) != nil || p.Code == "" || p.Status != r.StatusCode {
		return r.foreign()
	}
	f := p.failure(r.writes)
	if p.InDoubt == nil && p.Status >= 500 {
		// Neither an old node nor a proxy says whether to retry.
		f.kind = lost
	}
	return f
}

// foreign classifies a response that is not Dunlin's.
func (r *response) foreign() *failure {
	codes := map[int]string{401: "UNAUTHENTICATED", 403: "FORBIDDEN", 413: "VALUE_TOO_LARGE"}
	status := r.StatusCode
	f := &failure{err: errorf(cmp.Or(codes[status], "BAD_FRAME"),
		"the response of %s (status %d) is not Dunlin's: check the URL and proxy", r.url, status)}
	if status >= 500 || status == http.StatusRequestTimeout || status == 499 {
		f.kind, f.err.Code = lost, ErrConnect.Code
	}
	// A success may be a node's, which a proxy has altered.
	f.mayApply = r.writes && (f.kind == lost || status/100 == 2)
	return f
}

func (r *response) incomplete(err error) *failure {
	if err == io.EOF {
		err = io.ErrUnexpectedEOF
	}
	detail := ErrReadTimeout.with("no complete response from %s: %w", r.url, r.reason(err))
	return &failure{kind: lost, err: detail, mayApply: r.writes}
}

// reason keeps a timeout from looking like a cancellation by the caller.
func (r *response) reason(err error) error {
	if context.Cause(r.ctx) == errSilent {
		return errSilent
	}
	return err
}
