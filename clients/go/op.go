package dunlin

import (
	"encoding/base64"
	"math"
	"net/url"
	"strings"
	"sync/atomic"
	"time"
)

// Forever is the TTL of a value that never expires, or an unlimited wait for a lock.
const Forever time.Duration = math.MaxInt64

// An Op is an item of a [Client.Batch] or [Client.Transact].
type Op struct {
	verb       string
	key        string
	value      []byte
	fields     fields // named as in the HTTP interface
	attributes url.Values
	keepTTL    bool
	current    bool
	superseded *atomic.Bool
	err        error
}

// GetOp is [Client.Get] in a batch.
func GetOp(key string) Op { return newOp("get", key, nil, nil) }

// PutOp is [Client.Put] in a batch.
func PutOp(key string, value []byte, options ...Option) Op {
	return newOp("put", key, value, options)
}

// DeleteOp is [Client.Delete] in a batch.
func DeleteOp(key string, options ...Option) Op { return newOp("delete", key, nil, options) }

// IncrOp is [Client.Incr] in a batch.
func IncrOp(key string, by int64, options ...Option) Op {
	return newOp("incr", key, nil, append([]Option{field("by", by)}, options...))
}

// AppendOp is [Client.Append] in a batch.
func AppendOp(key string, suffix []byte, options ...Option) Op {
	return newOp("append", key, suffix, options)
}

// ExpireOp is [Client.Expire] in a batch.
func ExpireOp(key string, ttl time.Duration, options ...Option) Op {
	return newOp("expire", key, nil, append([]Option{TTL(ttl)}, options...))
}

func newOp(verb, key string, value []byte, options []Option) Op {
	op := Op{verb: verb, key: key, value: value, fields: fields{}, err: checkKey(key)}
	for _, option := range options {
		if option != nil {
			option(&op)
		}
	}
	return op
}

// An Option modifies a write. A write rejects options that do not apply to it. If a condition or
// bound does not hold, it returns [ErrConditionFailed].
type Option func(*Op)

// TTL expires the value after this time, which may be [Forever]. Without it, puts and new values
// get the keyspace's TTL, while Incr and Append keep an existing expiry.
func TTL(ttl time.Duration) Option {
	return func(op *Op) {
		op.require(op.verb != "delete", "a delete has no TTL")
		op.require(ttl > 0, "a TTL must be positive, or Forever")
		op.fields["ttl"] = millis(ttl)
		if ttl == Forever {
			op.fields["ttl"] = "never"
		}
	}
}

// TTLIfNew sets a TTL only if Incr or Append creates the value.
func TTLIfNew(ttl time.Duration) Option {
	return func(op *Op) {
		op.require(op.verb == "incr" || op.verb == "append", "TTLIfNew needs Incr or Append")
		op.require(ttl > 0 && ttl != Forever, "TTLIfNew must be positive, and not Forever")
		op.fields["ttl_if_new"] = millis(ttl)
	}
}

// KeepTTL makes Update keep an existing value's expiry. [TTL] then applies only to a new value.
func KeepTTL() Option {
	return func(op *Op) {
		op.require(op.verb == "update", "KeepTTL applies only to Update")
		op.keepTTL = true
	}
}

// Attributes stores up to 4,096 bytes of UTF-8 metadata with the value of Put, Upload or Update.
func Attributes(attributes map[string]string) Option {
	return func(op *Op) {
		op.require(op.verb == "put" || op.verb == "update", "Attributes need Put, Upload or Update")
		op.attributes = url.Values{}
		size := 0
		for name, value := range attributes {
			op.attributes.Set(name, value)
			size += len(name) + len(value)
		}
		op.require(size <= 4096, "attributes have at most 4,096 bytes: move some into the value")
	}
}

// Superseded sets flag to true if a plain write succeeds but has met a higher version, and may have
// lost to an earlier write. Several writes can share a flag.
func Superseded(flag *atomic.Bool) Option {
	return func(op *Op) { op.superseded = flag }
}

// IfVersion writes only if the key has this version.
func IfVersion(version Version) Option {
	return func(op *Op) {
		op.require(version.valid(), "IfVersion needs the version that a read or write returned")
		field("if_version", string(version))(op)
	}
}

// IfValue writes only if the key has this value. With attributes or values over 256 KiB, use
// [IfVersion] instead.
func IfValue(value []byte) Option {
	return field("if_value_base64", base64.StdEncoding.EncodeToString(value))
}

// IfAbsent writes only if the key has no value.
func IfAbsent() Option { return field("if_absent", true) }

// IfPresent writes only if the key has a value.
func IfPresent() Option { return field("if_present", true) }

// IfAfter puts only if the new value sorts after the current one, as fencing tokens do. It has the
// limits of [IfValue].
func IfAfter() Option { return fieldOf("put", "if_after", true, "IfAfter applies only to Put") }

// Min is the lowest sum that Incr may produce.
func Min(sum int64) Option { return fieldOf("incr", "min", sum, "Min applies only to Incr") }

// Max is the highest sum that Incr may produce.
func Max(sum int64) Option { return fieldOf("incr", "max", sum, "Max applies only to Incr") }

func field(name string, value any) Option {
	return func(op *Op) {
		op.require(op.verb != "update", "check Update's conditions in `change`")
		op.fields[name] = value
	}
}

func fieldOf(verb, name string, value any, otherwise string) Option {
	return func(op *Op) {
		op.require(op.verb == verb, otherwise)
		field(name, value)(op)
	}
}

func (op Op) isSerial() bool {
	for name := range op.fields {
		if strings.HasPrefix(name, "if_") {
			return true
		}
	}
	return op.verb == "incr" || op.verb == "append" || op.verb == "expire"
}

func (op Op) report(isSuperseded bool) {
	if isSuperseded && op.superseded != nil {
		op.superseded.Store(true)
	}
}

func (op *Op) require(holds bool, otherwise string) {
	if !holds && op.err == nil {
		op.err = ErrInvalidArgument.with("%s", otherwise)
	}
}
