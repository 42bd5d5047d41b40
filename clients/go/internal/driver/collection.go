package main

import (
	"context"
	"iter"

	"dunlin.invalid/dunlin"
)

type collection interface {
	RemoveWith(context.Context, string, ...dunlin.Option) error
	Items(context.Context, dunlin.ScanOptions) iter.Seq2[dunlin.Entry, error]
	Watch(context.Context, dunlin.WatchOptions) (*dunlin.Watch, error)
	Delete(context.Context) (int, error)
}

func (d *driver) inCollection(ctx context.Context, db *dunlin.Client, c command) (any, error) {
	m, s, key := db.Map(string(c.Map)), db.Set(string(c.Set)), string(c.Key)
	var either collection = m
	if c.Set != nil {
		either = s
	}
	switch c.Op {
	case "put":
		return m.Put(ctx, key, c.Value, c.options()...)
	case "get":
		return found(m.Get(ctx, key))
	case "add":
		return s.Add(ctx, key, c.options()...)
	case "contains":
		return s.Contains(ctx, key)
	case "remove":
		return nil, either.RemoveWith(ctx, key, c.options()...)
	case "items":
		return entries(either.Items(ctx, c.scanOptions()))
	case "delete":
		return either.Delete(ctx)
	}
	watch, err := either.Watch(ctx, dunlin.WatchOptions{Initial: c.Initial})
	d.handles.Store(c.Name, watch)
	return nil, err
}
