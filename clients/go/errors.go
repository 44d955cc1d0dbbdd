package sprawl

import (
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"strings"
	"time"
)

// Errors to test for with [errors.Is].
var (
	// ErrNotStored matches a [PublishError] whose message is not stored and will not be.
	ErrNotStored = errors.New("sprawl: message not stored")
	// ErrOutcomeUnknown matches a [PublishError] whose message may be stored.
	ErrOutcomeUnknown = errors.New("sprawl: outcome unknown")
	// ErrKeyOrder is the cause of a failed publish whose retry could have broken key order.
	ErrKeyOrder = errors.New("sprawl: a later message with the same key may be stored")
	// ErrDeliveryTimeout is the cause of a publish that exceeded its delivery timeout.
	ErrDeliveryTimeout = errors.New("sprawl: delivery timeout")
	// ErrInvalid matches an argument or a setting that the client rejects without a request.
	ErrInvalid = errors.New("sprawl: invalid argument")
	// ErrClosed reports the use of a closed producer or consumer.
	ErrClosed = errors.New("sprawl: closed")
	// ErrSettled reports a second Ack, Nack or DeadLetter of a delivery.
	ErrSettled = errors.New("sprawl: delivery is already settled")
	// ErrLeaseExpired reports settlements that came too late. The messages may be redelivered.
	ErrLeaseExpired = errors.New("sprawl: lease expired")
	// ErrProtocol matches a response that cannot be decoded.
	ErrProtocol = errors.New("sprawl: invalid response")
	// ErrTokenProvider matches a request that was not sent because the TokenProvider failed.
	ErrTokenProvider = errors.New("sprawl: the token provider failed")

	// ErrUnauthenticated matches an [APIError] with status 401.
	ErrUnauthenticated = errors.New("sprawl: not authenticated")
	// ErrPermissionDenied matches an [APIError] with status 403.
	ErrPermissionDenied = errors.New("sprawl: permission denied")
	// ErrNotFound matches an [APIError] with status 404.
	ErrNotFound = errors.New("sprawl: not found")
	// ErrConflict matches an [APIError] with status 409.
	ErrConflict = errors.New("sprawl: conflict")
	// ErrTooLarge matches an [APIError] with status 413.
	ErrTooLarge = errors.New("sprawl: too large")
)

var statusErrors = map[int]error{
	http.StatusUnauthorized:          ErrUnauthenticated,
	http.StatusForbidden:             ErrPermissionDenied,
	http.StatusNotFound:              ErrNotFound,
	http.StatusConflict:              ErrConflict,
	http.StatusRequestEntityTooLarge: ErrTooLarge,
}

// APIError is an error response. Type and Detail are empty unless it is a problem document.
type APIError struct {
	Status     int
	Type       string // URN of the kind of problem, such as "urn:sprawl:problem:absent"
	Title      string
	Detail     string
	RetryAfter time.Duration

	refused bool // The response proves that the request had no effect.
}

func (e *APIError) Error() string {
	if e.Detail == "" {
		return fmt.Sprintf("sprawl: %d %s", e.Status, e.Title)
	}
	return fmt.Sprintf("sprawl: %d %s: %s", e.Status, e.Title, e.Detail)
}

// Is matches the error of the status, such as [ErrNotFound].
func (e *APIError) Is(target error) bool {
	return target != nil && statusErrors[e.Status] == target
}

// ConnectionError is a request that got no complete response.
type ConnectionError struct {
	Node string
	Sent bool // False if the request provably never left the client.
	Err  error
}

func (e *ConnectionError) Error() string {
	if untrusted(e.Err) {
		return fmt.Sprintf("sprawl: certificate error at %s: %v", e.Node, e.Err)
	}
	return fmt.Sprintf("sprawl: request to %s failed: %v", e.Node, e.Err)
}

func (e *ConnectionError) Unwrap() error { return e.Err }

// PublishError is a failed publish. It matches either [ErrNotStored] or [ErrOutcomeUnknown].
type PublishError struct {
	// ID is the message's id. Sending it again within two minutes of the first attempt stores the
	// message at most once. It is empty if Send rejected a message that had none.
	ID string
	// Unknown is true if any attempt may have stored the message.
	Unknown bool
	Err     error
}

func (e *PublishError) Error() string {
	if e.Unknown {
		return fmt.Sprintf("sprawl: message %q may or may not be stored: %v", e.ID, e.Err)
	}
	return fmt.Sprintf("sprawl: message %q was not stored: %v", e.ID, e.Err)
}

// Is matches [ErrOutcomeUnknown] or [ErrNotStored].
func (e *PublishError) Is(target error) bool {
	if e.Unknown {
		return target == ErrOutcomeUnknown
	}
	return target == ErrNotStored
}

func (e *PublishError) Unwrap() error { return e.Err }

// CloseError is the work that a Close left undone at its deadline.
type CloseError struct {
	// Unsent counts the queued messages that failed. Their futures say whether they may be stored.
	Unsent int
	// Unsettled counts the messages whose handler did not finish, or whose settlement is
	// unconfirmed. They may be delivered again.
	Unsettled int
	Err       error
}

func (e *CloseError) Error() string {
	return fmt.Sprintf("sprawl: closed with %d unconfirmed and %d unsettled messages: %v",
		e.Unsent, e.Unsettled, e.Err)
}

func (e *CloseError) Unwrap() error { return e.Err }

func invalid(format string, args ...any) error {
	return fmt.Errorf("%w: %s", ErrInvalid, fmt.Sprintf(format, args...))
}

// retryable reports whether a later attempt may succeed.
func retryable(err error) bool {
	if errors.Is(err, ErrTokenProvider) {
		return true
	}
	if errors.As(err, new(*ConnectionError)) {
		return !untrusted(err)
	}
	code := status(err)
	return code == http.StatusRequestTimeout || code == http.StatusTooManyRequests ||
		unavailable(code)
}

// untrusted reports whether the client or the node rejected the other's certificate.
func untrusted(err error) bool {
	if alert, ok := errors.AsType[*net.OpError](err); ok && alert.Op == "remote error" {
		// crypto/tls does not export the alerts that it receives. "error decrypting message" is the
		// one for a bad signature, as from another CA of the same name.
		text := alert.Err.Error()
		return strings.Contains(text, "certificate") || strings.Contains(text, "error decrypting")
	}
	return errors.As(err, new(*tls.CertificateVerificationError))
}

// status returns the HTTP status of an error response, or zero.
func status(err error) int {
	if api, ok := errors.AsType[*APIError](err); ok {
		return api.Status
	}
	return 0
}

// unavailable reports whether a status calls for another node.
func unavailable(status int) bool {
	return status >= http.StatusBadGateway && status <= http.StatusGatewayTimeout
}

// nodeFailed reports whether the error of a request that was made calls for another node.
func nodeFailed(err error) bool {
	return err != nil && (status(err) == 0 || unavailable(status(err)))
}

// ambiguous reports whether the failed request may have taken effect.
func ambiguous(err error) bool {
	if errors.Is(err, ErrTokenProvider) {
		return false
	}
	if connection, ok := errors.AsType[*ConnectionError](err); ok {
		return connection.Sent
	}
	api, ok := errors.AsType[*APIError](err)
	return !ok || !api.refused
}

func retryAfter(err error) time.Duration {
	if api, ok := errors.AsType[*APIError](err); ok {
		return api.RetryAfter
	}
	return 0
}
