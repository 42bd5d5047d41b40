package dunlin

import (
	"net/http"
	"net/url"
	"regexp"
	"strings"
	"time"
)

const exactAttributesHeader = "X-Dunlin-Exact-Attrs"

// A Version identifies one write of a key. Later versions compare greater.
type Version string

var versionPattern = regexp.MustCompile(`^[0-9A-Za-z]{26}$`)

func (v Version) valid() bool { return versionPattern.MatchString(string(v)) }

// Metadata describes a stored value.
type Metadata struct {
	Version Version
	// Attributes include "content-type" and the like. Values of a repeated name are joined by ", ".
	Attributes map[string]string
	// ExpiresAt is zero if the value never expires.
	ExpiresAt time.Time
}

// An Entry is a key with its value.
type Entry struct {
	Key   string
	Value []byte
	Metadata
}

// wireEntry is an entry in a scan, batch or watch, or the result of a write.
type wireEntry struct {
	Key             string            `json:"key"`
	KeyBase64       []byte            `json:"key_base64"`
	Value           *string           `json:"value"`
	ValueBase64     []byte            `json:"value_base64"`
	ValueOmitted    bool              `json:"value_omitted"`
	Version         Version           `json:"version"`
	Attributes      map[string]string `json:"attributes"`
	ExpiresAtMillis int64             `json:"expires_at_millis"`
	Number          *int64            `json:"number"`
	Superseded      bool              `json:"superseded"`
}

func (w wireEntry) valid() bool { return w.Version.valid() }

func (w wireEntry) entry() Entry {
	value := w.ValueBase64
	if w.Value != nil {
		value = []byte(*w.Value)
	}
	metadata := Metadata{w.Version, w.Attributes, expiry(w.ExpiresAtMillis)}
	return Entry{w.Key + string(w.KeyBase64), value, metadata}
}

func expiry(unixMillis int64) time.Time {
	if unixMillis == 0 {
		return time.Time{}
	}
	return time.UnixMilli(unixMillis)
}

func attributesIn(header http.Header) (url.Values, error) {
	if exact := header.Get(exactAttributesHeader); exact != "" {
		return url.ParseQuery(exact)
	}
	attributes := url.Values{}
	for name, values := range header {
		switch name = strings.ToLower(name); name {
		case "content-type":
			// A node names this type for a value that has none.
			if values[0] != "application/octet-stream" {
				attributes[name] = values
			}
		case "content-encoding", "content-language", "content-disposition":
			attributes[name] = values
		default:
			if name, ok := strings.CutPrefix(name, "x-dunlin-attr-"); ok {
				attributes[name] = values
			}
		}
	}
	return attributes, nil
}

func joinAttributes(attributes url.Values) map[string]string {
	if len(attributes) == 0 {
		return nil
	}
	joined := map[string]string{}
	for name, values := range attributes {
		joined[name] = strings.Join(values, ", ")
	}
	return joined
}
