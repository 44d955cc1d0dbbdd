package sprawl

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net/http"
	"net/http/httptrace"
	"strconv"
	"sync/atomic"
	"time"
)

const (
	jsonType         = "application/json"
	maxResponseBytes = 256 << 20
	minBackoff       = 50 * time.Millisecond
	maxBackoff       = 2 * time.Second
	// currentNode stands for the node in use, in place of an index of Client.nodes.
	currentNode = -1
)

type request struct {
	method, path string
	body         []byte
	binary       bool          // The body and the response are binary batches.
	timeout      time.Duration // Replaces the client's request timeout.
	header       http.Header
	noFailover   bool // A failure neither moves the current node nor leads to another one.
}

// attempt sends a request to the current node once, and returns the body of a 2xx response.
// It repeats the request only if a token or a certificate is rejected, which has no effect.
func (c *Client) attempt(ctx context.Context, req request) ([]byte, error) {
	return c.attemptAt(ctx, currentNode, req)
}

// attemptAt is like attempt, for a given node.
func (c *Client) attemptAt(ctx context.Context, node int, req request) ([]byte, error) {
	token, err := c.token(ctx, nil)
	if err != nil {
		return nil, err
	}
	req = c.compression.encode(req)
	body, err := c.send(ctx, node, token, req)
	if errors.Is(err, ErrUnauthenticated) {
		if fresh, err := c.token(ctx, &token); err != nil {
			return nil, err
		} else if fresh != token {
			return c.send(ctx, node, fresh, req)
		}
	}
	return body, err
}

// send skips the nodes with a certificate error, and returns such an error only if all have one.
func (c *Client) send(ctx context.Context, first int, token string, req request) ([]byte, error) {
	if first == currentNode {
		first = int(c.current.Load())
	}
	for index := first; ; {
		body, err := c.exchange(ctx, c.nodes[index], token, req)
		next := (index + 1) % len(c.nodes)
		if nodeFailed(err) && !errors.Is(ctx.Err(), context.Canceled) {
			c.nodeIDs.forget(index)
			if !req.noFailover {
				// Concurrent failures of one node advance the cursor once.
				c.current.CompareAndSwap(int32(index), int32(next))
			}
		}
		if req.noFailover || next == first || !untrusted(err) {
			return body, err
		}
		index = next
	}
}

func (c *Client) exchange(ctx context.Context, node, token string, req request) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, cmp.Or(req.timeout, c.requestTimeout))
	defer cancel()
	// net/http silently repeats a request that fails on a reused connection. It repeats a POST
	// only if no byte was written, so the last connection alone decides whether one was sent.
	// An Idempotency-Key header would break this rule.
	var connected atomic.Bool
	ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{
		GetConn: func(string) { connected.Store(connected.Load() && req.method != "POST") },
		GotConn: func(httptrace.GotConnInfo) { connected.Store(true) },
	})
	content := bytes.NewReader(req.body)
	out, err := http.NewRequestWithContext(ctx, req.method, node+req.path, content)
	if err != nil {
		return nil, invalid("%v", err)
	}
	mediaType := jsonType
	if req.binary {
		mediaType = batchType
	}
	out.Header.Set("Accept", mediaType)
	if req.body != nil {
		out.Header.Set("Content-Type", mediaType)
	}
	out.Header.Set("User-Agent", "sprawl-go/"+Version)
	maps.Copy(out.Header, req.header)
	if token != "" {
		out.Header.Set("Authorization", "Bearer "+token)
	}

	// RoundTrip follows no redirects.
	response, err := c.transport.RoundTrip(out)
	if err != nil {
		// In TLS 1.3, a node rejects a client certificate after the connect, but reads no request.
		sent := connected.Load() && !untrusted(err)
		return nil, &ConnectionError{Node: node, Sent: sent, Err: err}
	}
	defer response.Body.Close()
	var body bytes.Buffer
	body.Grow(int(min(max(response.ContentLength, 0), maxResponseBytes)) + bytes.MinRead)
	if _, err := body.ReadFrom(io.LimitReader(response.Body, maxResponseBytes+1)); err != nil {
		return nil, &ConnectionError{Node: node, Sent: true, Err: err}
	}
	if body.Len() > maxResponseBytes {
		return nil, fmt.Errorf("%w: more than %d bytes", ErrProtocol, maxResponseBytes)
	}
	return c.interpret(response, body.Bytes())
}

// interpret returns the content of a 2xx response, or the error that another response reports.
func (c *Client) interpret(response *http.Response, body []byte) ([]byte, error) {
	content, err := c.compression.decode(response.Header, body)
	if response.StatusCode/100 == 2 {
		return content, err
	}
	if err != nil {
		// The status still calls for a retry or a new token, but the unread body may have said
		// that the request had an effect.
		problem := parseProblem(response, nil)
		problem.refused = false
		return nil, fmt.Errorf("%w; %w", problem, err)
	}
	return nil, parseProblem(response, content)
}

func parseProblem(response *http.Response, body []byte) *APIError {
	var document struct {
		Type, Title, Detail, Stored string
		RetryAfter                  uint32 `json:"retry_after"`
	}
	// The body of a proxy's response is no problem document, and leaves the fields empty.
	_ = json.Unmarshal(body, &document)
	status := response.StatusCode
	wait := time.Duration(document.RetryAfter) * time.Second
	header := response.Header.Get("Retry-After")
	if seconds, err := strconv.ParseUint(header, 10, 32); err == nil {
		wait = max(wait, time.Duration(seconds)*time.Second)
	} else if date, err := http.ParseTime(header); err == nil {
		wait = max(wait, time.Until(date))
	}
	return &APIError{
		Status:     status,
		Type:       document.Type,
		Title:      cmp.Or(document.Title, http.StatusText(status)),
		Detail:     document.Detail,
		RetryAfter: wait,
		// The API guarantees that a 4xx response to a whole request stores nothing.
		refused: document.Stored == "no" || document.Stored == "" && status/100 == 4,
	}
}

// call sends a JSON request, and retries it for the retry timeout and at least once per node.
func (c *Client) call(ctx context.Context, method, path string, in, out any) error {
	req, err := jsonRequest(method, path, in)
	if err != nil {
		return err
	}
	return c.retry(ctx, req, out)
}

func (c *Client) retry(ctx context.Context, req request, out any) error {
	deadline := time.Now().Add(c.retryTimeout)
	mayBeApplied := false
	for failures := 1; ; failures++ {
		body, err := c.attempt(ctx, req)
		c.logOutage(ctx, err)
		if err == nil {
			return decodeJSON(body, out)
		}
		if req.method == "DELETE" && mayBeApplied && errors.Is(err, ErrNotFound) {
			return nil
		}
		mayBeApplied = mayBeApplied || ambiguous(err)
		wait := retryDelay(failures, err)
		expired := time.Until(deadline) < wait && failures >= len(c.nodes)
		if !retryable(err) || expired || wait > max(c.retryTimeout, maxBackoff) {
			return err
		}
		if !sleep(ctx, wait) {
			return fmt.Errorf("%w; last attempt: %w", ctx.Err(), err)
		}
	}
}

func jsonRequest(method, path string, in any) (request, error) {
	req := request{method: method, path: path}
	if in != nil {
		body, err := json.Marshal(in)
		if err != nil {
			return req, invalid("%v", err)
		}
		req.body = body
	}
	return req, nil
}

func decodeJSON(body []byte, out any) error {
	if out == nil {
		return nil
	}
	if err := json.Unmarshal(body, out); err != nil {
		return fmt.Errorf("%w: %w", ErrProtocol, err)
	}
	return nil
}

// retryDelay returns a jittered exponential backoff, added to the error's Retry-After.
func retryDelay(failures int, err error) time.Duration {
	ceiling := min(minBackoff<<min(failures-1, 16), maxBackoff)
	return retryAfter(err) + ceiling/2 + rand.N(ceiling/2)
}

// sleep waits, and returns false if the context ends first.
func sleep(ctx context.Context, duration time.Duration) bool {
	timer := time.NewTimer(duration)
	defer timer.Stop()
	select {
	case <-timer.C:
		return ctx.Err() == nil
	case <-ctx.Done():
		return false
	}
}

// millis converts a duration to milliseconds. It rounds up, so that only zero becomes zero.
func millis(duration time.Duration) uint64 {
	if duration <= 0 {
		return 0
	}
	return uint64((duration-1)/time.Millisecond) + 1
}

func formatDuration(duration time.Duration) string {
	return strconv.FormatUint(millis(duration), 10) + "ms"
}

func fromSeconds(seconds float64) time.Duration {
	return time.Duration(seconds * float64(time.Second)).Round(time.Millisecond)
}
