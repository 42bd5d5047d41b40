package dunlin

import "cmp"

// failureKind is a row of the retry table in docs/reference/clients.md. Later kinds tell
// the user more.
type failureKind int

const (
	permanent   failureKind = iota // a local error, or another status that is not Dunlin's
	unreachable                    // no connection
	lost                           // no complete response, or an ambiguous one
	unusable                       // a rejected TLS handshake, or an old node
	answered                       // a node's error
)

// A failure is the result of an unsuccessful attempt.
type failure struct {
	kind     failureKind
	err      *Error
	status   int
	mayApply bool
	settled  bool
	retry    string
	// The name means another keyspace than the call's, and the request had no effect.
	keyspaceChanged bool
}

// blamesNode reports whether other calls should avoid the node too.
func (f *failure) blamesNode() bool {
	return f.kind != permanent && (f.kind != answered || f.status >= 500)
}

// isTransient reports whether another attempt may succeed.
func (f *failure) isTransient() bool {
	return f.kind != permanent && (f.kind != answered || f.retry != "")
}

type step int

const (
	fail step = iota
	sameID
	newID
)

// retries applies the retry table to the failures of one call. It does no I/O.
type retries struct {
	inDoubt bool
	keepsID bool // the write ends where it would otherwise get a new id
	sawLoss bool // an attempt timed out or lost its response
	last    *failure
	best    *failure // the last failure, but preferring a node's error to a failed connection

	// In the current pass over the nodes:
	tried     int
	responded int
	hopeless  int
}

// next records a failure, and returns what to do about it.
func (r *retries) next(f *failure, nodes int) step {
	r.inDoubt = (r.inDoubt || f.mayApply) && !f.settled
	r.sawLoss = r.sawLoss || f.kind == lost || f.status == 504
	r.last = f
	if r.best == nil || f.kind == permanent || f.kind >= r.best.kind {
		r.best = f
	}
	next := sameID
	switch {
	case f.retry == "new" && !r.inDoubt && !r.keepsID:
		next = newID
	case f.kind == permanent, f.kind == answered && f.retry != "same":
		return fail
	}
	if f.kind == answered || f.kind == unusable {
		r.responded++
	}
	if f.kind == unusable || f.err.Is(ErrUnavailable) {
		r.hopeless++
	}
	if r.tried++; r.tried == nodes {
		if !r.inDoubt && r.hopeless > 0 && r.hopeless == r.responded {
			return fail
		}
		r.tried, r.responded, r.hopeless = 0, 0, 0
	}
	return next
}

// isKeyspaceChanged reports whether a swap has refused the call, which is not in doubt.
func (r *retries) isKeyspaceChanged() bool {
	return !r.inDoubt && r.last != nil && r.last.keyspaceChanged
}

// result returns the error of a call that gives up. interruption is set if its context has ended.
func (r *retries) result(interruption *Error) *Error {
	switch {
	case r.inDoubt:
		cause := cmp.Or(interruption, cmp.Or(r.last, &failure{err: ErrReadTimeout}).err)
		err := ErrInDoubt.with("the write may have been applied, so a new call could apply it twice. "+
			"Last error (%s): %s", cause.Code, cause.Detail)
		err.InDoubt, err.Cause, err.wrapped = true, cause, cause.wrapped
		return err
	case r.best == nil:
		return cmp.Or(interruption, ErrReadTimeout)
	case interruption == nil:
		return r.best.err
	case interruption.Is(ErrReadTimeout):
		return r.best.err.with("%w: %s", interruption.wrapped, r.best.err.Detail)
	default:
		return interruption
	}
}
