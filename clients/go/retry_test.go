package dunlin

import (
	"context"
	"errors"
	"testing"
)

func TestRetryTable(t *testing.T) {
	answer := func(code, retry string, inDoubt, settled bool) *failure {
		return problem{Code: code, Retry: retry, InDoubt: &inDoubt, Settled: settled}.failure(true)
	}
	var (
		down        = &failure{kind: unreachable, err: ErrConnect}
		silent      = &failure{kind: lost, err: ErrReadTimeout, mayApply: true}
		old         = problem{Status: 400, Code: "INVALID_ARGUMENT"}.failure(true)
		timeout     = answer("TIMEOUT", "same", true, false)
		busy        = answer("OVERLOADED", "same", false, false)
		unavailable = answer("UNAVAILABLE", "same", false, false)
		tooLarge    = answer("VALUE_TOO_LARGE", "", false, false)
		conflict    = answer("PRECONDITION_FAILED", "", false, true)
		notApplied  = answer("NOT_APPLIED", "new", false, true)
	)
	check := func(want step, code string, failures ...*failure) {
		t.Helper()
		var r retries
		got := sameID
		for i, f := range failures {
			if got != sameID {
				t.Errorf("step %d before failure %d", got, i)
			}
			got = r.next(f, 3)
		}
		err := r.result(nil)
		if got != want || err.Code != code || err.InDoubt != (code == ErrInDoubt.Code) {
			t.Errorf("got step %d and %#v, want %d and %s", got, err, want, code)
		}
	}
	check(sameID, "CONNECT", down, down, down)
	check(sameID, "OVERLOADED", unavailable, busy, down)
	check(fail, "VALUE_TOO_LARGE", down, tooLarge)
	check(fail, "OUTCOME_UNKNOWN", silent, tooLarge)
	check(fail, "PRECONDITION_FAILED", silent, conflict)
	check(newID, "NOT_APPLIED", timeout, notApplied)
	check(fail, "UNAVAILABLE", unavailable, old, down)
	check(fail, "UNAVAILABLE", busy, busy, busy, down, unavailable, down)
	check(fail, "VERSION_MISMATCH", old, old, old)
	check(sameID, "OUTCOME_UNKNOWN", timeout, down, down, unavailable, unavailable, unavailable)
}

func TestDoubtNeverMatchesADefiniteError(t *testing.T) {
	r := retries{inDoubt: true, last: &failure{err: ErrUnavailable}}
	if err := r.result(nil); errors.Is(err, ErrUnavailable) || err.Cause != ErrUnavailable {
		t.Errorf("got %#v", err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	err := r.result(interrupted(ctx))
	if !errors.Is(err, ErrInDoubt) || !errors.Is(err, context.Canceled) {
		t.Errorf("got %#v", err)
	}
}
