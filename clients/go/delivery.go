package sprawl

import (
	"errors"
	"fmt"
	"strings"
	"time"
)

// maxNackDelay is the node's limit. A longer delay would fail the whole request.
const maxNackDelay = 7 * 24 * time.Hour

// maxErrorBytes is the most that the node keeps of the error in a nack.
const maxErrorBytes = 1024

// Header is a header of a received message. Value is nil if it is null.
type Header struct {
	Name  string
	Value []byte
}

// Delivery is a received message. Settle it once, with Ack, Nack or DeadLetter; until then, the
// consumer extends its lease. Optional fields have their zero value if the message lacks them.
type Delivery struct {
	ID          string
	Topic       string
	Partition   int
	Offset      int64
	Key         string // May hold any bytes.
	ContentType string
	Headers     []Header // In their stored order. Names may repeat.
	Priority    int
	Attempt     int       // The number of this delivery, starting at 1.
	Timestamp   time.Time // The time at which the message was stored.
	CreateTime  time.Time
	DeliverAt   time.Time
	ExpiresAt   time.Time
	Producer    string
	Sequence    int64

	payload  []byte
	err      error
	token    string
	consumer *Consumer
	session  *session
	received time.Time

	// The consumer's mutex guards these fields.
	deadline     time.Time // The end of the lease, by the local clock.
	unextendable bool
	settled      bool
}

// Payload returns the payload, which is nil if it is null. If the consumer's keyring rejects the
// message, Payload returns no bytes and a [*DecryptionError]. The delivery can still be settled.
func (d *Delivery) Payload() ([]byte, error) { return d.payload, d.err }

// Header returns the last value of a header, or "". Names are case-insensitive.
func (d *Delivery) Header(name string) string {
	for i := len(d.Headers) - 1; i >= 0; i-- {
		if strings.EqualFold(d.Headers[i].Name, name) {
			return string(d.Headers[i].Value)
		}
	}
	return ""
}

// Traceparent returns the W3C traceparent header, or "".
func (d *Delivery) Traceparent() string { return d.Header("traceparent") }

// Tracestate returns the W3C tracestate header, or "".
func (d *Delivery) Tracestate() string { return d.Header("tracestate") }

// TraceCarrier returns the W3C trace headers, for a propagator to extract.
func (d *Delivery) TraceCarrier() map[string]string {
	carrier := map[string]string{}
	for _, name := range []string{"traceparent", "tracestate"} {
		if value := d.Header(name); value != "" {
			carrier[name] = value
		}
	}
	return carrier
}

// Ack queues an acknowledgement. [Consumer.Flush] waits until it is sent.
func (d *Delivery) Ack() error { return d.settle(action{verb: "ack"}) }

// Nack queues the message's return, for redelivery after a delay. A delay of zero selects the
// subscription's backoff. In a group, later messages of the key are delivered again after it.
func (d *Delivery) Nack(delay time.Duration) error { return d.NackWithError(delay, nil) }

// NackWithError works like [Delivery.Nack]. If this was the message's last attempt, its dead letter
// carries the cause.
func (d *Delivery) NackWithError(delay time.Duration, cause error) error {
	if delay < 0 || delay > maxNackDelay {
		return invalid("the delay of a nack must be 0 to %v", maxNackDelay)
	}
	if delay == 0 {
		return d.settle(action{verb: "nack", reason: errorText(cause)})
	}
	return d.settle(action{verb: "nack", delay: formatDuration(delay), reason: errorText(cause)})
}

// DeadLetter queues the message's move to the dead-letter topic.
func (d *Delivery) DeadLetter() error { return d.DeadLetterWithError(nil) }

// DeadLetterWithError works like [Delivery.DeadLetter]. The dead letter carries the cause.
func (d *Delivery) DeadLetterWithError(cause error) error {
	return d.settle(action{verb: "nack", deadLetter: true, reason: errorText(cause)})
}

// Format prints the delivery without its payload and headers.
func (d *Delivery) Format(state fmt.State, _ rune) {
	fmt.Fprintf(state, "Delivery(%s/%d, offset %d, attempt %d)",
		d.Topic, d.Partition, d.Offset, d.Attempt)
}

func (d *Delivery) settle(how action) error {
	c := d.consumer
	if c == nil {
		return invalid("the delivery does not come from a consumer")
	}
	c.mutex.Lock()
	defer c.mutex.Unlock()
	return c.settle(d, how)
}

// follows reports whether a group orders d after the other message.
func (d *Delivery) follows(other *Delivery) bool {
	return d.Key != "" && d.Key == other.Key && d.Topic == other.Topic &&
		d.Partition == other.Partition && d.Priority == other.Priority &&
		d.DeliverAt.IsZero() && other.DeliverAt.IsZero() && d.Offset > other.Offset
}

func (d *Delivery) decrypt(keyring *Keyring, allowPlaintext bool) {
	payload, err := keyring.Decrypt(d.payload, d.Key)
	failure, ok := errors.AsType[*DecryptionError](err)
	if allowPlaintext && ok && failure.Reason == NotEncrypted {
		return
	}
	d.payload, d.err = payload, err
}

// errorText returns the text that a nack carries for an error.
func errorText(cause error) string {
	if cause == nil {
		return ""
	}
	text := fmt.Sprint(cause) // Unlike Error, this accepts a nil pointer.
	return strings.ToValidUTF8(text[:min(len(text), maxErrorBytes)], "")
}
