package dunlin

import (
	"context"
	"errors"
	"io"
	"net/http"
	"net/url"
)

const maxValueBytes int64 = 2 << 30

// Get reads a value into memory. It returns [ErrNotFound] if the key has none.
func (c *Client) Get(ctx context.Context, key string) (Entry, error) {
	entry, _, err := c.begin(ctx).get(key)
	return entry, err
}

// get also returns the attributes without joining repeated names.
func (k *call) get(key string) (entry Entry, attributes url.Values, err error) {
	if err := checkKey(key); err != nil {
		return Entry{}, nil, err
	}
	err = k.run(func(k *call) *failure {
		d, f := k.open(key, "")
		if f != nil {
			return f
		}
		defer d.Close()
		value, err := io.ReadAll(io.LimitReader(d.res, maxValueBytes+1))
		if err != nil {
			return d.res.incomplete(err)
		}
		if int64(len(value)) > maxValueBytes {
			return d.res.foreign()
		}
		entry, attributes = Entry{key, value, d.Metadata}, d.attributes
		return nil
	})
	return entry, attributes, err
}

// A Download is an [io.ReadCloser] for a value as it is stored, whatever its content encoding.
type Download struct {
	Metadata
	// Size is the value's length in bytes, or -1 if a proxy hides it.
	Size int64

	res        *response
	attributes url.Values
}

// Download streams a value, or returns [ErrNotFound]. The caller must close the result. ctx also
// covers reading it.
func (c *Client) Download(ctx context.Context, key string) (d *Download, err error) {
	return c.download(ctx, key, "")
}

// DownloadRange is [Client.Download] for up to length bytes, or with 0 for the rest of the value.
// offset must lie within the value. [Download.Size] is that of the part.
func (c *Client) DownloadRange(ctx context.Context, key string, offset, length int64) (
	*Download, error,
) {
	switch {
	case offset < 0 || length < 0:
		return nil, ErrInvalidArgument.with("the offset and the length must not be negative")
	case length > 0:
		last := min(offset, maxValueBytes) + min(length, maxValueBytes) - 1
		return c.download(ctx, key, "bytes="+decimal(offset)+"-"+decimal(max(last, offset)))
	case offset > 0:
		return c.download(ctx, key, "bytes="+decimal(offset)+"-")
	}
	return c.Download(ctx, key)
}

func (c *Client) download(ctx context.Context, key, part string) (d *Download, err error) {
	if err := checkKey(key); err != nil {
		return nil, err
	}
	err = c.begin(ctx).run(func(k *call) (f *failure) {
		if d, f = k.open(key, part); f == nil {
			d.res.watchdog.restart(c.timeout)
		}
		return f
	})
	return d, err
}

// Read returns [io.EOF] only after the whole value. After another error, download it again.
func (d *Download) Read(p []byte) (int, error) {
	n, err := d.res.Read(p)
	switch {
	case err == nil || err == io.EOF:
		return n, err
	case d.res.ctx.Err() != nil && !errors.Is(d.res.reason(err), errSilent):
		return n, interrupted(d.res.ctx)
	default:
		return n, d.res.incomplete(err).err
	}
}

// Close ends the download. It always returns nil.
func (d *Download) Close() error {
	d.res.close()
	return nil
}

func (k *call) open(key, part string) (d *Download, f *failure) {
	r, status := k.client.kvRequest(http.MethodGet, "/"+escape(key)), http.StatusOK
	if part != "" {
		r.header.Set("Range", part)
		status = http.StatusPartialContent
	}
	res, f := k.send(r)
	r.header.Del("Range")
	if f != nil {
		return nil, f
	}
	defer func() {
		if f != nil {
			res.close()
		}
	}()
	version, f := res.version()
	attributes, err := attributesIn(res.Header)
	// Without a length or chunks, truncation would go unnoticed.
	framed := res.ContentLength >= 0 || len(res.TransferEncoding) > 0
	if f != nil || err != nil || !framed || res.StatusCode != status {
		return nil, res.foreign()
	}
	if res.Header.Get("X-Dunlin-Attrs-Omitted") != "" {
		if attributes, f = k.fetchAttributes(r, version); f != nil {
			return nil, f
		}
	}
	expiresAt := expiry(headerInt(res.Header, "X-Dunlin-Expires-At-Millis"))
	metadata := Metadata{version, joinAttributes(attributes), expiresAt}
	return &Download{metadata, res.ContentLength, res, attributes}, nil
}

type description struct {
	Version    Version
	Attributes []struct{ Name, Value string }
}

func (d description) valid() bool { return d.Version.valid() }

// fetchAttributes repeats a read for the attributes that its headers could not carry.
func (k *call) fetchAttributes(r *request, version Version) (url.Values, *failure) {
	r.set("attributes", "true")
	described, _, f := fetch[description](k, r, 4*maxReplyBytes)
	if f != nil {
		return nil, f
	}
	if described.Version != version {
		err := errorf("REPLACED", "the value was replaced during the read: read it again")
		return nil, &failure{kind: answered, err: err, retry: "same"}
	}
	attributes := url.Values{}
	for _, attribute := range described.Attributes {
		attributes.Add(attribute.Name, attribute.Value)
	}
	return attributes, nil
}
