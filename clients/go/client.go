package sprawl

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/url"
	"os"
	"strings"
	"sync/atomic"
	"time"
)

const (
	defaultRequestTimeout = 15 * time.Second
	defaultRetryTimeout   = 30 * time.Second
	defaultCloseTimeout   = 20 * time.Second
	connectTimeout        = 5 * time.Second
	// A node closes a connection after 30 s without a request. A publish that meets that close
	// has an unknown outcome, so the client closes first.
	idleTimeout        = 20 * time.Second
	maxIdleConnections = 64
)

// Secret is a string that is redacted when it is formatted or logged.
type Secret string

// Format hides the value.
func (Secret) Format(state fmt.State, _ rune) { fmt.Fprint(state, "[redacted]") }

// MarshalText hides the value.
func (Secret) MarshalText() ([]byte, error) { return []byte("[redacted]"), nil }

// Config configures a [Client].
type Config struct {
	// Nodes lists the URLs of the cluster's nodes. At least one is required.
	Nodes []string
	// Token is sent as a bearer token. The zero value sends none; one of only white space is
	// invalid.
	Token Secret
	// CAFile names a PEM file of certificate authorities, which replace those of the system.
	CAFile string
	// CertFile and KeyFile name the PEM files of a client certificate.
	CertFile, KeyFile string
	// TLS is the base to which the files above are applied.
	TLS *tls.Config
	// RequestTimeout limits one attempt, in addition to the wait of a long poll. Default: 15 s.
	RequestTimeout time.Duration
	// RetryTimeout limits the retries of administration, subscribing and settling. Default: 30 s.
	RetryTimeout time.Duration
	// CloseTimeout limits the Close of a producer or consumer. Default: 20 s.
	CloseTimeout time.Duration
	// TokenProvider returns the bearer token, instead of Token. The client keeps a token for 60 s,
	// or until a node rejects it. An error is retried like an outage. The function is not called
	// concurrently, and must return when its context ends.
	TokenProvider func(context.Context) (Secret, error)
	// Logger receives outages, and the errors of consumers without OnError. Default: slog's.
	Logger *slog.Logger
	// Compression is the coding of request and response bodies. Default: CompressionNone.
	Compression Compression
}

// Client sends requests to one node at a time, and moves to the next after a connection error, a
// timeout, or status 502, 503 or 504. Producers send to a partition's leader if it is among the
// nodes.
type Client struct {
	nodes          []string
	current        atomic.Int32
	nodeIDs        nodeIDs
	token          tokenSource
	transport      *http.Transport
	compression    Compression
	requestTimeout time.Duration
	retryTimeout   time.Duration
	closeTimeout   time.Duration
	logger         *slog.Logger
	outage         outage
}

// NewClient validates the configuration. It connects on first use.
func NewClient(config Config) (*Client, error) {
	nodes, err := parseNodes(config.Nodes)
	if err != nil {
		return nil, err
	}
	if min(config.RequestTimeout, config.RetryTimeout, config.CloseTimeout) < 0 {
		return nil, invalid("timeouts must not be negative")
	}
	if err := config.Compression.validate(); err != nil {
		return nil, err
	}
	config.RequestTimeout = cmp.Or(config.RequestTimeout, defaultRequestTimeout)
	token, err := newTokenSource(config)
	if err != nil {
		return nil, err
	}
	tlsConfig, err := loadTLS(config)
	if err != nil {
		return nil, err
	}
	return &Client{
		nodes:   nodes,
		nodeIDs: nodeIDs{nodes: make([]nodeID, len(nodes))},
		token:   token,
		transport: &http.Transport{
			Proxy:               http.ProxyFromEnvironment,
			DialContext:         (&net.Dialer{Timeout: connectTimeout}).DialContext,
			TLSClientConfig:     tlsConfig,
			TLSHandshakeTimeout: connectTimeout,
			IdleConnTimeout:     idleTimeout,
			MaxIdleConnsPerHost: maxIdleConnections,
			DisableCompression:  true,
			// HTTP/2 is off: its transport replays requests under rules that exchange cannot see.
			TLSNextProto: map[string]func(string, *tls.Conn) http.RoundTripper{},
		},
		compression:    config.Compression,
		requestTimeout: config.RequestTimeout,
		retryTimeout:   cmp.Or(config.RetryTimeout, defaultRetryTimeout),
		closeTimeout:   cmp.Or(config.CloseTimeout, defaultCloseTimeout),
		logger:         config.Logger,
	}, nil
}

// Close closes the idle connections. Close the client's producers and consumers first.
func (c *Client) Close() { c.transport.CloseIdleConnections() }

func parseNodes(urls []string) ([]string, error) {
	if len(urls) == 0 {
		return nil, invalid("Nodes is empty")
	}
	nodes := make([]string, len(urls))
	for i, text := range urls {
		// The errors omit the URL, which may hold a password.
		node, err := url.Parse(strings.TrimSpace(text))
		if err != nil || node.Hostname() == "" || node.Scheme != "http" && node.Scheme != "https" {
			return nil, invalid("Nodes[%d] is not a URL such as http://127.0.0.1:9070", i)
		}
		if node.User != nil || strings.ContainsAny(text, "?#") {
			return nil, invalid("Nodes[%d] must not have credentials, a query or a fragment", i)
		}
		nodes[i] = strings.TrimRight(node.String(), "/")
	}
	return nodes, nil
}

func loadTLS(config Config) (*tls.Config, error) {
	result := &tls.Config{MinVersion: tls.VersionTLS12}
	if config.TLS != nil {
		result = config.TLS.Clone()
	}
	result.NextProtos = []string{"http/1.1"}
	if config.CAFile != "" {
		pem, err := os.ReadFile(config.CAFile)
		if err != nil {
			return nil, fmt.Errorf("%w: CAFile: %w", ErrInvalid, err)
		}
		result.RootCAs = x509.NewCertPool()
		if !result.RootCAs.AppendCertsFromPEM(pem) {
			return nil, invalid("CAFile %s holds no PEM certificate", config.CAFile)
		}
	}
	if config.CertFile != "" || config.KeyFile != "" {
		certificate, err := tls.LoadX509KeyPair(config.CertFile, config.KeyFile)
		if err != nil {
			return nil, fmt.Errorf("%w: CertFile and KeyFile: %w", ErrInvalid, err)
		}
		result.Certificates = []tls.Certificate{certificate}
	}
	return result, nil
}
