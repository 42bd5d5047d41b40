package dunlin

import (
	"bytes"
	"context"
	"io"
	"net/http"
	"sync"
)

// Upload streams a value of up to 2 GiB, which becomes visible atomically. One of over 256 KiB is
// sent only once, and can be in doubt only after source has reached its end.
//
// If ctx ends or the client is closed, a Read of source may still be running when Upload returns.
func (c *Client) Upload(ctx context.Context, key string, source io.Reader, options ...Option) (
	Version, error,
) {
	op := PutOp(key, nil, options...)
	if op.require(source != nil, "Upload needs a reader"); op.err != nil {
		return "", op.err
	}
	ctx, cancel := c.bind(ctx)
	defer cancel(nil)
	reader, stop := interruptible(ctx, source)
	defer stop()
	head, err := io.ReadAll(io.LimitReader(reader, maxPlainBytes+1))
	switch {
	case ctx.Err() != nil:
		return "", interrupted(ctx)
	case err != nil:
		return "", unreadable(err)
	case len(head) <= maxPlainBytes:
		return c.Put(ctx, key, head, options...)
	default:
		return c.begin(ctx).upload(op, io.MultiReader(bytes.NewReader(head), reader))
	}
}

// interruptible returns a reader that fails when ctx ends, even if source blocks.
func interruptible(ctx context.Context, source io.Reader) (_ io.Reader, stop func()) {
	reader, writer := io.Pipe()
	context.AfterFunc(ctx, func() { writer.CloseWithError(ctx.Err()) })
	done := make(chan struct{})
	go func() {
		defer close(done)
		_, err := io.Copy(writer, source)
		writer.CloseWithError(err)
	}()
	return reader, func() {
		reader.Close()
		select {
		case <-done:
		case <-ctx.Done():
		}
	}
}

func unreadable(err error) *Error {
	return errorf("LOCAL", "cannot read the value, so nothing was stored: %w", err)
}

func (k *call) upload(op Op, source io.Reader) (version Version, err error) {
	r, err := k.client.rawRequest(http.MethodPost, op)
	if err != nil {
		return "", err
	}
	r.writes, k.isExempt = true, true
	err = k.run(func(k *call) (f *failure) {
		if _, f = k.hello(); f != nil {
			return f
		}
		body := &uploadBody{source: source}
		r.stream = body
		if version, f = k.sendRaw(r, op); f == nil {
			return nil
		}
		started, end := body.abort()
		if end != nil && end != io.EOF {
			return &failure{err: unreadable(end)}
		}
		f.mayApply = f.mayApply && end == io.EOF
		if started {
			if f.blamesNode() {
				k.client.avoid(k.node)
			}
			f.kind, f.retry = permanent, ""
		}
		return f
	})
	return version, err
}

// uploadBody tracks how far the transport has read. The body is chunked, so a node cannot apply it
// before the transport has seen io.EOF.
type uploadBody struct {
	mu      sync.Mutex
	source  io.Reader
	started bool
	end     error
}

func (b *uploadBody) Read(p []byte) (n int, err error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.end == nil {
		b.started = true
		n, b.end = b.source.Read(p)
	}
	return n, b.end
}

// abort fails all later reads, and returns the state before.
func (b *uploadBody) abort() (started bool, end error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	end, b.end = b.end, io.ErrClosedPipe
	return b.started, end
}
