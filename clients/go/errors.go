package dunlin

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// An Error is the failure of a call. [errors.Is] matches two Errors by their code.
type Error struct {
	// Code is stable, and the same in all of Dunlin's interfaces.
	Code string
	// Detail says what happened, and what to do about it.
	Detail string
	// InDoubt says that the write may have been applied, or may be applied later.
	InDoubt bool
	// Cause is the last error of a write in doubt. errors.Is does not match its code, so that such
	// a write never looks like a definite failure.
	Cause *Error
	// FailedItems has the positions of the ops that have kept a transaction from committing.
	FailedItems []int
	// CurrentValues has, by position, the value of each op with [Op.ReturnCurrent] whose condition
	// has failed.
	CurrentValues map[int]Current

	wrapped error
	settle  func(ctx context.Context, timeout time.Duration) (Result, error)
}

// Current is the value that has made a condition of a transaction fail.
type Current struct {
	Value   []byte
	Version Version
}

// Errors to match with [errors.Is]. For other codes, use [errors.As].
var (
	ErrInDoubt = &Error{Code: "OUTCOME_UNKNOWN", Detail: "the write is in doubt", InDoubt: true}

	ErrNotFound        = &Error{Code: "NOT_FOUND", Detail: "the key has no value"}
	ErrConditionFailed = &Error{Code: "PRECONDITION_FAILED", Detail: "a condition does not hold"}
	ErrNotANumber      = &Error{Code: "NOT_A_NUMBER", Detail: "the sum is no 64-bit number"}
	ErrValueTooLarge   = &Error{Code: "VALUE_TOO_LARGE", Detail: "the value is too large"}
	ErrUnknownKeyspace = &Error{Code: "UNKNOWN_KEYSPACE", Detail: "there is no such keyspace"}
	ErrUnavailable     = &Error{Code: "UNAVAILABLE", Detail: "too few replicas are alive"}
	ErrConnect         = &Error{Code: "CONNECT", Detail: "no node is reachable"}
	ErrReadTimeout     = &Error{Code: "READ_TIMEOUT", Detail: "the call timed out without effect"}
	ErrUnauthenticated = &Error{Code: "UNAUTHENTICATED", Detail: "the credentials are not valid"}
	ErrForbidden       = &Error{Code: "FORBIDDEN", Detail: "the credentials lack a right"}
	ErrInvalidArgument = &Error{Code: "INVALID_ARGUMENT", Detail: "the request is not valid"}
	ErrInvalidConfig   = &Error{Code: "INVALID_CONFIG", Detail: "the configuration is not valid"}
	ErrLockTaken       = &Error{Code: "LOCK_TAKEN", Detail: "somebody else holds the lock"}
	ErrLockLost        = &Error{Code: "LOCK_LOST", Detail: "the lock is lost"}
)

var errNotApplied = &Error{Code: "NOT_APPLIED"}

// ErrClosed is wrapped by the errors of a client or watch after its Close.
var ErrClosed = errors.New("the client or watch is closed")

// Error returns the detail and the code.
func (e *Error) Error() string { return fmt.Sprintf("dunlin: %s [%s]", e.Detail, e.Code) }

// Unwrap returns the underlying error of the context, the network or a reader, if any.
func (e *Error) Unwrap() error { return e.wrapped }

// Is reports whether target is an *Error with the same code.
func (e *Error) Is(target error) bool {
	other, ok := target.(*Error)
	return ok && other != nil && other.Code == e.Code
}

func (e *Error) with(format string, args ...any) *Error { return errorf(e.Code, format, args...) }

func errorf(code, format string, args ...any) *Error {
	err := fmt.Errorf(format, args...)
	return &Error{Code: code, Detail: err.Error(), wrapped: errors.Unwrap(err)}
}

// interrupted describes why a context has ended.
func interrupted(ctx context.Context) *Error {
	switch {
	case errors.Is(context.Cause(ctx), ErrClosed):
		return errorf("CANCELLED", "%w", ErrClosed)
	case errors.Is(ctx.Err(), context.DeadlineExceeded):
		return ErrReadTimeout.with("%w", ctx.Err())
	default:
		return errorf("CANCELLED", "%w", ctx.Err())
	}
}
