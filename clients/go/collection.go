package dunlin

import (
	"cmp"
	"context"
	"errors"
	"iter"
)

// A Map has fields with values, in a merging keyspace. Every region can update it, even in
// isolation. Different fields never conflict, and on one field the later write wins.
type Map struct{ collection }

// A Set has members, which merge like the fields of a [Map].
type Set struct{ collection }

// A collection is a view whose keys are fields or members.
type collection struct{ view *Client }

// Map returns the map with this name, with the client's level, timeout and session.
func (c *Client) Map(name string) Map { return Map{c.collection("map", name)} }

// Set returns the set with this name. A map can have the same name.
func (c *Client) Set(name string) Set { return Set{c.collection("set", name)} }

func (c *Client) collection(kind, name string) collection {
	view := *c
	view.kind, view.name = kind, name
	return collection{&view}
}

// Put stores up to 256 KiB in a field, which can have its own [TTL].
func (m Map) Put(ctx context.Context, field string, value []byte, options ...Option) (
	Version, error,
) {
	return m.view.Put(ctx, field, value, options...)
}

// Get reads a field. It returns [ErrNotFound] if the field has no value.
func (m Map) Get(ctx context.Context, field string) (Entry, error) { return m.view.Get(ctx, field) }

// Add adds a member, which can have its own [TTL].
func (s Set) Add(ctx context.Context, member string, options ...Option) (Version, error) {
	return s.view.Put(ctx, member, nil, options...)
}

// Contains reports whether the set has a member.
func (s Set) Contains(ctx context.Context, member string) (bool, error) {
	_, err := s.view.Get(ctx, member)
	if errors.Is(err, ErrNotFound) {
		return false, nil
	}
	return err == nil, err
}

// Remove removes a field or member, if it exists.
func (c collection) Remove(ctx context.Context, item string) error {
	return c.view.Delete(ctx, item)
}

// RemoveWith is like Remove, but takes options such as [Superseded].
func (c collection) RemoveWith(ctx context.Context, item string, options ...Option) error {
	return c.view.Delete(ctx, item, options...)
}

// Items is like [Client.Scan], with the fields or members as keys. They ascend by default.
func (c collection) Items(ctx context.Context, options ScanOptions) iter.Seq2[Entry, error] {
	return c.view.Scan(ctx, options)
}

// Watch is like [Client.Watch], with the fields or members as keys. It takes no Key or Prefix.
func (c collection) Watch(ctx context.Context, options WatchOptions) (*Watch, error) {
	return c.view.Watch(ctx, options)
}

// Delete removes the versions that it lists, and returns their number. It is not atomic, so repeat
// it after an error.
func (c collection) Delete(ctx context.Context) (count int, err error) {
	c.view = c.view.pinned()
	var ops []Op
	flush := func() bool {
		if err = c.deleteSeen(ctx, ops); err == nil {
			count, ops = count+len(ops), nil
		}
		return err == nil
	}
	scanErr := c.view.scan(ctx, ScanOptions{KeysOnly: true}, true, func(e Entry, _ error) bool {
		ops = append(ops, DeleteOp(e.Key, field("seen_version", string(e.Version))))
		return len(ops) < maxBatchItems || flush()
	})
	if err = cmp.Or(err, scanErr); err == nil {
		flush()
	}
	return count, err
}

// deleteSeen falls back to ordinary deletes before cluster version 5, which brought seen_version.
func (c collection) deleteSeen(ctx context.Context, ops []Op) error {
	results, err := c.view.Batch(ctx, ops...)
	var refused []Op
	for _, result := range results {
		var e *Error
		if !errors.As(result.Err, &e) {
			continue
		}
		if code := cmp.Or(e.Cause, e).Code; code != "INVALID_ARGUMENT" && code != "INVALID_LEVEL" {
			return err
		}
		refused = append(refused, DeleteOp(result.Key))
	}
	_, err = c.view.Batch(ctx, refused...)
	return err
}
