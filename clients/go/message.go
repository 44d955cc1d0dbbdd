package sprawl

import (
	"context"
	"fmt"
	"maps"
	"strings"
	"time"
	"unicode/utf8"
)

const (
	maxHeaders      = 100
	maxPriority     = 9
	defaultPriority = 4
	maxPayloadBytes = 64 << 20 // The highest limit that a node can be given.
)

// Message is a message to publish. Only Topic is required.
type Message struct {
	Topic string
	// Payload is copied by Send. A nil payload with a key is a tombstone on a compacted topic,
	// and is never encrypted.
	Payload []byte
	// Key keeps messages in order. The empty string means no key.
	Key     string
	Headers map[string]string
	// ID deduplicates the message. The producer generates one by default.
	ID          string
	ContentType string
	// TTL is the time after which the message is no longer delivered.
	TTL time.Duration
	// Delay is the time before which the message is not delivered.
	Delay time.Duration
	// Priority ranges from 0 to 9. Default: 4.
	Priority *int
	// DeliverAt schedules the message for a time on this machine's clock, instead of after Delay.
	DeliverAt time.Time
}

// Format prints the message without its payload and headers.
func (m Message) Format(state fmt.State, _ rune) {
	fmt.Fprintf(state, "Message(topic %q, id %q, %d bytes)", m.Topic, m.ID, len(m.Payload))
}

// Receipt identifies a stored message.
type Receipt struct {
	ID        string
	Partition int
	Offset    int64
	Duplicate bool // An earlier attempt or message with this id was stored at this offset.
}

// TraceInjector writes the W3C traceparent and tracestate of a context into an empty carrier.
type TraceInjector func(ctx context.Context, carrier map[string]string)

// validate rejects a message that cannot be encoded, or that would fail its whole batch.
func (m *Message) validate() error {
	switch {
	case m.Topic == "":
		return invalid("Topic is empty")
	case !utf8.ValidString(m.Topic) || !utf8.ValidString(m.Key) || !utf8.ValidString(m.ID) ||
		!utf8.ValidString(m.ContentType):
		return invalid("Topic, Key, ID and ContentType must be UTF-8")
	case m.TTL < 0 || m.Delay < 0:
		return invalid("TTL and Delay must not be negative")
	case m.Delay != 0 && !m.DeliverAt.IsZero():
		return invalid("set either Delay or DeliverAt")
	case m.Priority != nil && (*m.Priority < 0 || *m.Priority > maxPriority):
		return invalid("Priority is %d; expected 0 to %d", *m.Priority, maxPriority)
	case len(m.Headers) > maxHeaders:
		return invalid("the message has %d headers; the limit is %d", len(m.Headers), maxHeaders)
	case len(m.Payload) > maxPayloadBytes:
		return invalid("Payload has %d bytes; the limit is %d", len(m.Payload), maxPayloadBytes)
	}
	for name, value := range m.Headers {
		if !utf8.ValidString(name) || !utf8.ValidString(value) {
			return invalid("header %q is not UTF-8", name)
		}
	}
	return nil
}

// withTrace returns the headers with the context's trace, and leaves the given map unchanged.
// A message that has a traceparent gets no tracestate, which would belong to another trace.
func withTrace(
	ctx context.Context, inject TraceInjector, headers map[string]string,
) map[string]string {
	if hasHeader(headers, "traceparent") {
		return headers
	}
	carrier := map[string]string{}
	inject(ctx, carrier)
	if carrier["traceparent"] == "" {
		return headers
	}
	result := map[string]string{"traceparent": carrier["traceparent"]}
	if carrier["tracestate"] != "" && !hasHeader(headers, "tracestate") {
		result["tracestate"] = carrier["tracestate"]
	}
	maps.Copy(result, headers)
	return result
}

func hasHeader(headers map[string]string, wanted string) bool {
	for name := range headers {
		if strings.EqualFold(name, wanted) {
			return true
		}
	}
	return false
}
