package dunlin

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"net"
	"net/http"
	"net/url"
	"os"
	"regexp"
	"strconv"
	"strings"
	"time"
)

// Config says how to reach a cluster. Empty fields get their defaults.
type Config struct {
	// URLs lists the nodes, as in https://db1:7480. Default: DUNLIN_URL, separated by commas.
	URLs []string
	// Keyspace defaults to DUNLIN_KEYSPACE, or else "default".
	Keyspace string
	// Timeout limits a call, including its retries. A large transfer times out only if it stalls.
	// Default: 10 s.
	Timeout time.Duration
	// Token is the output of `dunlin token create`. Default: DUNLIN_TOKEN.
	Token string
	// CA is the cluster's CA, as a PEM file or PEM text. Default: TLS.RootCAs, DUNLIN_CA, or else
	// the system's CAs.
	CA string
	// Cert and Key are a client certificate and its key, as PEM files or PEM text.
	Cert, Key string
	// TLS has further settings, such as GetClientCertificate to follow renewals.
	TLS *tls.Config
	// MaxCalls limits the calls that run at once, and so the connections. Further calls wait within
	// their timeout. Watches, locks and streams do not count. Default: 256.
	MaxCalls int
	// OnAttempt is called after each request, for logs and metrics. Calls may be concurrent.
	OnAttempt func(context.Context, Attempt)
	// Traceparent returns the W3C trace context of a call, which is sent with each request.
	Traceparent func(context.Context) string
}

// An Attempt is one HTTP request of a call.
type Attempt struct {
	// URL is the node's. Path is percent-encoded, and may contain a key.
	URL, Method, Path string
	// Retries is how many attempts of the call have failed before this one.
	Retries int
	// Status is 0 if no response arrived.
	Status int
	// Duration lasts until the response's headers.
	Duration time.Duration
	// Err says why the request failed. The call may still succeed.
	Err error
}

// NoToken is the [Config.Token] that sends none, even if DUNLIN_TOKEN is set.
const NoToken = " "

// A base URL may have a path, for a proxy. After an API route, it would become part of each key.
var apiRoute = regexp.MustCompile(`^/v1/kv/*$|/v1/(kv|watch|replicas)/[^/]`)

func env(name string) string {
	return strings.Trim(strings.TrimSpace(os.Getenv(name)), `"'`)
}

func (c Config) cluster() (*cluster, error) {
	shared := &cluster{token: strings.TrimSpace(cmp.Or(c.Token, env("DUNLIN_TOKEN")))}
	if len(c.URLs) == 0 {
		c.URLs = strings.Fields(strings.ReplaceAll(env("DUNLIN_URL"), ",", " "))
	}
	switch {
	case len(c.URLs) == 0:
		return nil, ErrInvalidConfig.with("no node is known: set DUNLIN_URL or Config.URLs")
	case !isToken(shared.token):
		return nil, ErrInvalidConfig.with("the token is damaged: use `dunlin token create`")
	case c.Timeout < 0:
		return nil, ErrInvalidConfig.with("the timeout is negative: use 0 for the default")
	case c.MaxCalls < 0:
		return nil, ErrInvalidConfig.with("MaxCalls is negative: use 0 for the default")
	}
	// The default stays below a node's connection limit.
	shared.slots = make(chan struct{}, cmp.Or(c.MaxCalls, 256))
	shared.onAttempt, shared.traceparent = c.OnAttempt, c.Traceparent
	// With its own dialer, a transport uses HTTP/1.1, where a timeout discards the connection.
	transport := &http.Transport{
		DialContext:            (&net.Dialer{Timeout: maxAttempt}).DialContext,
		TLSHandshakeTimeout:    maxAttempt,
		DisableCompression:     true,
		MaxIdleConnsPerHost:    cap(shared.slots),
		IdleConnTimeout:        time.Minute,
		ExpectContinueTimeout:  time.Second,
		MaxResponseHeaderBytes: 128 << 10,
	}
	for i, text := range c.URLs {
		// The message omits the URL, which may contain a password.
		base, err := url.Parse(strings.TrimSpace(text))
		if err != nil || !isBaseURL(base) || strings.ContainsAny(text, "?#") {
			return nil, ErrInvalidConfig.with("URL %d is invalid: write it like https://db1:7480, "+
				"without a user, a query or a /v1/ route", i+1)
		}
		shared.urls = append(shared.urls, strings.TrimRight(base.String(), "/"))
		if base.Scheme == "https" && transport.TLSClientConfig == nil {
			if transport.TLSClientConfig, err = c.tlsConfig(); err != nil {
				return nil, err
			}
		}
		shared.transports = append(shared.transports, transport.Clone())
	}
	return shared, nil
}

func isBaseURL(u *url.URL) bool {
	port, err := strconv.ParseUint(cmp.Or(u.Port(), "80"), 10, 16)
	return (u.Scheme == "http" || u.Scheme == "https") && u.Hostname() != "" && u.User == nil &&
		err == nil && port > 0 && !apiRoute.MatchString(u.Path)
}

func (c Config) tlsConfig() (*tls.Config, error) {
	config := cmp.Or(c.TLS.Clone(), &tls.Config{})
	config.NextProtos = nil
	if config.RootCAs == nil {
		c.CA = cmp.Or(c.CA, env("DUNLIN_CA"))
	}
	ca, caErr := readPEM(c.CA)
	cert, certErr := readPEM(c.Cert)
	key, keyErr := readPEM(c.Key)
	if err := cmp.Or(caErr, certErr, keyErr); err != nil {
		return nil, ErrInvalidConfig.with("cannot read a PEM file: %w", err)
	}
	if c.CA != "" {
		if config.RootCAs = x509.NewCertPool(); !config.RootCAs.AppendCertsFromPEM(ca) {
			return nil, ErrInvalidConfig.with("the CA has no certificate: use the cluster's ca.pem")
		}
	}
	if c.Cert != "" || c.Key != "" {
		pair, err := tls.X509KeyPair(cert, key)
		if err != nil {
			return nil, ErrInvalidConfig.with("Cert and Key must be a matching pair: %w", err)
		}
		config.Certificates = []tls.Certificate{pair}
	}
	return config, nil
}

func readPEM(source string) ([]byte, error) {
	if source == "" || strings.Contains(source, "-----BEGIN") {
		return []byte(source), nil
	}
	return os.ReadFile(source)
}
