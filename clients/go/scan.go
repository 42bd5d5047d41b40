package dunlin

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"math"
	"net/http"
	"strconv"
)

const (
	maxPageKeys  = 1000
	maxPageBytes = 64 << 20
)

// An Order is the order of a scan's keys.
type Order string

// Keys sort bytewise. An unsorted scan is the cheapest.
const (
	Unsorted   Order = ""
	Ascending  Order = "asc"
	Descending Order = "desc"
)

// ScanOptions select the keys of a scan. The zero value selects all.
type ScanOptions struct {
	Prefix string
	// Start is the inclusive lower bound, and End the exclusive upper bound, in either order.
	// An empty End means no upper bound, so check one that is computed.
	Start, End string
	Order      Order
	// Limit is the maximum number of entries, or 0 for all.
	Limit int
	// KeysOnly omits values and attributes.
	KeysOnly bool
}

type page struct {
	Entries []wireEntry
	Cursor  string
}

func (p page) valid() bool { return p.Entries != nil }

// Scan yields entries, and ends after an error. It fetches pages as needed, each with its own
// timeout. A scan is not a snapshot.
func (c *Client) Scan(ctx context.Context, options ScanOptions) iter.Seq2[Entry, error] {
	return func(yield func(Entry, error) bool) {
		if err := c.scan(ctx, options, false, yield); err != nil {
			yield(Entry{}, err)
		}
	}
}

func (c *Client) scan(
	ctx context.Context, o ScanOptions, forDelete bool, yield func(Entry, error) bool,
) error {
	if o.Limit < 0 {
		return ErrInvalidArgument.with("the limit is negative: use 0 for all keys")
	}
	c = c.pinned()
	r := c.kvRequest(http.MethodGet, "")
	if forDelete {
		r.header.Set("Dunlin-For-Delete", "true")
	}
	r.set("prefix", o.Prefix)
	r.set("start", o.Start)
	r.set("end", o.End)
	r.set("order", string(o.Order))
	r.set("keys_only", strconv.FormatBool(o.KeysOnly))
	for left := cmp.Or(o.Limit, math.MaxInt); left > 0; {
		r.set("limit", strconv.Itoa(min(left, maxPageKeys)))
		var p page
		err := c.begin(ctx).run(func(k *call) (f *failure) {
			p, _, f = fetch[page](k, r, maxPageBytes)
			return f
		})
		if err != nil {
			return err
		}
		for _, found := range p.Entries {
			entry := found.entry()
			if found.ValueOmitted && !o.KeysOnly {
				if entry, err = c.Get(ctx, entry.Key); errors.Is(err, ErrNotFound) {
					continue
				} else if err != nil {
					return err
				}
			}
			if left--; !yield(entry, nil) {
				return nil
			}
		}
		if p.Cursor == "" {
			break
		}
		r.set("cursor", p.Cursor)
	}
	return nil
}
