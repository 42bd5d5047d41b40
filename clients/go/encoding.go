package dunlin

import (
	"encoding/base64"
	"encoding/json"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"
)

const maxKeyBytes = 4096

// fields is a JSON object of strings, integers and booleans.
type fields map[string]any

func (f fields) setBytes(name string, value []byte) {
	f[name+"_base64"] = base64.StdEncoding.EncodeToString(value)
}

func (f fields) encode() []byte {
	body, _ := json.Marshal(f) // cannot fail for these types
	return body
}

func checkKey(key string) error {
	if len(key) == 0 || len(key) > maxKeyBytes {
		return errorf("INVALID_KEY", "a key has 1 to %d bytes, not %d", maxKeyBytes, len(key))
	}
	return nil
}

var pathEscapes = strings.NewReplacer("+", "%20", ".", "%2E")

// escape encodes a path segment, including the dots that a proxy would resolve.
func escape(text string) string { return pathEscapes.Replace(url.QueryEscape(text)) }

// isToken reports whether text is safe in a header.
func isToken(text string) bool {
	return !strings.ContainsFunc(text, func(r rune) bool { return r <= ' ' || r > '~' })
}

// millis formats a duration, rounded up.
func millis(d time.Duration) string {
	n := d.Milliseconds()
	if d%time.Millisecond > 0 {
		n++
	}
	return decimal(n) + "ms"
}

func decimal(n int64) string { return strconv.FormatInt(n, 10) }

// headerInt returns 0 for a missing or invalid header.
func headerInt(header http.Header, name string) int64 {
	if n, err := strconv.ParseInt(header.Get(name), 10, 63); err == nil {
		return n
	}
	return 0
}
