package main

import (
	"errors"
	"strconv"
	"time"

	"dunlin.invalid/dunlin"
)

type object = map[string]any

type millis int64

func (m millis) duration() time.Duration { return time.Duration(m) * time.Millisecond }

type command struct {
	Op, Keyspace, Session, Name    string
	Token, CA, Cert, Path          string
	Key, Value, Prefix, Start, End []byte
	Map, Set                       []byte
	Timeout, Lease, Wait           millis
	Reverse, Initial               bool
	URLs                           []string
	Level                          dunlin.Level
	TTL                            *millis
	Attributes                     map[string]string
	Limit                          int
	Items                          []command

	By, Min, Max *int64          `json:",string"`
	CertKey      string          `json:"cert_key"`
	CancelAfter  *millis         `json:"cancel_after"`
	CloseAfter   *millis         `json:"close_after"`
	IfVersion    *dunlin.Version `json:"if_version"`
	IfValue      []byte          `json:"if_value"`
	IfAbsent     bool            `json:"if_absent"`
	IfPresent    bool            `json:"if_present"`
	KeepTTL      bool            `json:"keep_ttl"`
	KeysOnly     bool            `json:"keys_only"`

	ReturnCurrent       bool `json:"return_current"`
	MaxCalls            int  `json:"max_calls"`
	IfAfter             bool `json:"if_after"`
	Offset, Length      int64
	Traceparent, Resume string
	TTLIfNew            millis `json:"ttl_if_new"`
}

func (c command) by() int64 {
	if c.By == nil {
		return 1
	}
	return *c.By
}

func (c command) ttl() time.Duration {
	if c.TTL == nil || *c.TTL == 0 {
		return dunlin.Forever
	}
	return c.TTL.duration()
}

func (c command) options() (options []dunlin.Option) {
	add := func(wanted bool, option dunlin.Option) {
		if wanted {
			options = append(options, option)
		}
	}
	add(c.TTL != nil, dunlin.TTL(c.ttl()))
	add(true, dunlin.Superseded(&superseded))
	add(c.TTLIfNew != 0, dunlin.TTLIfNew(c.TTLIfNew.duration()))
	add(c.KeepTTL, dunlin.KeepTTL())
	add(c.Attributes != nil, dunlin.Attributes(c.Attributes))
	add(c.IfValue != nil, dunlin.IfValue(c.IfValue))
	add(c.IfAfter, dunlin.IfAfter())
	add(c.IfAbsent, dunlin.IfAbsent())
	add(c.IfPresent, dunlin.IfPresent())
	if c.IfVersion != nil {
		options = append(options, dunlin.IfVersion(*c.IfVersion))
	}
	if c.Min != nil {
		options = append(options, dunlin.Min(*c.Min))
	}
	if c.Max != nil {
		options = append(options, dunlin.Max(*c.Max))
	}
	return options
}

func (c command) op() dunlin.Op {
	switch key := string(c.Key); c.Op {
	case "get":
		return dunlin.GetOp(key)
	case "put":
		return dunlin.PutOp(key, c.Value, c.options()...)
	case "delete":
		return dunlin.DeleteOp(key, c.options()...)
	case "check":
		return dunlin.CheckOp(key, c.options()...)
	case "check_lock":
		return dunlin.CheckLockOp(key, c.Token)
	case "incr":
		return dunlin.IncrOp(key, c.by(), c.options()...)
	}
	return dunlin.Op{}
}

func answer(result any, err error) object {
	if err == nil {
		return object{"ok": result}
	}
	lastError.Store(&err)
	e := &dunlin.Error{Code: "LOCAL"}
	errors.As(err, &e)
	current := map[int]object{}
	for at, it := range e.CurrentValues {
		current[at] = object{"value": it.Value, "version": it.Version}
	}
	return object{"error": object{
		"code": e.Code, "in_doubt": e.InDoubt, "message": err.Error(),
		"failed_items": e.FailedItems, "current_values": current,
	}}
}

func entry(e dunlin.Entry) object {
	result := object{
		"key": []byte(e.Key), "value": e.Value, "version": e.Version,
		"attributes": object{}, "expires_at_millis": nil,
	}
	if e.Attributes != nil {
		result["attributes"] = e.Attributes
	}
	if !e.ExpiresAt.IsZero() {
		result["expires_at_millis"] = e.ExpiresAt.UnixMilli()
	}
	return result
}

func found(e dunlin.Entry, err error) (any, error) {
	if err != nil {
		return nil, unless(err, dunlin.ErrNotFound)
	}
	return entry(e), nil
}

func sum(s dunlin.Sum, err error) (any, error) {
	if !s.Known {
		return nil, err
	}
	return strconv.FormatInt(s.Value, 10), nil
}

func (c command) ops() (ops []dunlin.Op) {
	for _, item := range c.Items {
		op := item.op()
		if c.ReturnCurrent && item.Op != "get" && item.Op != "check_lock" {
			op = op.ReturnCurrent()
		}
		ops = append(ops, op)
	}
	return ops
}
