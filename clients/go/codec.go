package sprawl

import (
	"encoding/binary"
	"fmt"
	"math"
	"net/http"
	"time"
)

// The binary batch format.
const (
	batchType    = "application/vnd.sprawl.batch"
	batchVersion = 1

	kindPublish = 1
	kindResults = 2
	kindPull    = 4

	flagTopic       = 0x001
	flagID          = 0x002
	flagKey         = 0x004
	flagContentType = 0x008
	flagHeaders     = 0x010
	flagDelay       = 0x020
	flagTTL         = 0x040
	flagPriority    = 0x080
	flagProducer    = 0x100
	flagCreateTime  = 0x200
	flagLease       = 0x400
	flagPayload     = 0x800
	deliveryFlags   = 0xfff

	flagDuplicate  = 0x001
	flagUnknown    = 0x001
	flagRetryAfter = 0x004
	flagGeneration = 0x001
)

var littleEndian = binary.LittleEndian

func appendBytes[T string | []byte](out []byte, value T) []byte {
	return append(littleEndian.AppendUint32(out, uint32(len(value))), value...)
}

func appendPreamble(out []byte, kind byte, count int) []byte {
	return littleEndian.AppendUint32(append(out, batchVersion, kind), uint32(count))
}

// appendFields encodes the fields of a publish item that follow its id, and returns their flags.
func appendFields(out []byte, m *Message) ([]byte, uint16) {
	var flags uint16
	if m.Key != "" {
		flags |= flagKey
		out = appendBytes(out, m.Key)
	}
	if m.ContentType != "" {
		flags |= flagContentType
		out = appendBytes(out, m.ContentType)
	}
	if len(m.Headers) > 0 {
		flags |= flagHeaders
		out = littleEndian.AppendUint32(out, uint32(len(m.Headers)))
		for name, value := range m.Headers {
			out = appendBytes(appendBytes(out, name), value)
		}
	}
	delay := m.Delay
	if !m.DeliverAt.IsZero() {
		delay = time.Until(m.DeliverAt) // A binary batch has no field for the time.
	}
	if delay > 0 {
		flags |= flagDelay
		out = littleEndian.AppendUint64(out, millis(delay))
	}
	if m.TTL > 0 {
		flags |= flagTTL
		out = littleEndian.AppendUint64(out, millis(m.TTL))
	}
	if m.Priority != nil {
		flags |= flagPriority
		out = append(out, byte(*m.Priority))
	}
	return appendBytes(out, m.Payload), flags
}

// reader decodes a response. After the first error, every read returns a zero value.
type reader struct {
	rest []byte
	err  error
}

func (r *reader) fail(reason string) {
	if r.err == nil {
		r.err = fmt.Errorf("%w: binary batch %s", ErrProtocol, reason)
	}
	r.rest = nil
}

func (r *reader) take(length uint64) []byte {
	if length > uint64(len(r.rest)) {
		r.fail("is truncated")
		return nil
	}
	value := r.rest[:length:length]
	r.rest = r.rest[length:]
	return value
}

func (r *reader) uint(width uint64) uint64 {
	var value [8]byte
	copy(value[:], r.take(width))
	return littleEndian.Uint64(value[:])
}

func (r *reader) bytes() []byte   { return r.take(r.uint(4)) }
func (r *reader) string() string  { return string(r.bytes()) }
func (r *reader) time() time.Time { return time.UnixMilli(int64(r.uint(8))) }

func (r *reader) flags(known uint64) uint64 {
	flags := r.uint(2)
	if flags&^known != 0 {
		r.fail("has an unknown flag")
	}
	return flags
}

// preamble reads the first six bytes, and returns the number of items.
func (r *reader) preamble(kind uint64) uint64 {
	if r.uint(1) != batchVersion || r.uint(1) != kind {
		r.fail("has an unexpected version or kind")
	}
	return r.uint(4)
}

func (r *reader) finish() error {
	if len(r.rest) > 0 {
		r.fail("has trailing bytes")
	}
	return r.err
}

// result is the outcome of one attempt to publish a message.
type result struct {
	receipt Receipt
	err     error
}

// decodeResults fills in one result per message.
func decodeResults(body []byte, results []result) error {
	r := reader{rest: body}
	if r.preamble(kindResults) != uint64(len(results)) {
		r.fail("has the wrong number of results")
	}
	text := string(body) // The ids share this one allocation.
	for i := 0; i < len(results) && r.err == nil; i++ {
		status := int(r.uint(2))
		if status != http.StatusOK {
			results[i] = result{err: r.problem(status)}
			continue
		}
		receipt := Receipt{Duplicate: r.flags(flagDuplicate) != 0}
		receipt.Partition, receipt.Offset = int(r.uint(4)), int64(r.uint(8))
		length := len(r.bytes())
		end := len(text) - len(r.rest)
		receipt.ID = text[end-length : end]
		results[i] = result{receipt: receipt}
	}
	return r.finish()
}

func (r *reader) problem(status int) *APIError {
	flags := r.flags(flagUnknown | flagID | flagRetryAfter)
	problem := &APIError{Status: status, refused: flags&flagUnknown == 0}
	if flags&flagID != 0 {
		r.bytes()
	}
	if flags&flagRetryAfter != 0 {
		problem.RetryAfter = time.Duration(r.uint(4)) * time.Second
	}
	problem.Type, problem.Title, problem.Detail = r.string(), r.string(), r.string()
	return problem
}

func decodePull(body []byte) ([]*Delivery, error) {
	r := reader{rest: body}
	count := r.preamble(kindPull)
	if r.flags(flagGeneration) != 0 {
		r.uint(8)
	}
	var deliveries []*Delivery
	topic := ""
	for ; count > 0 && r.err == nil; count-- {
		delivery := r.delivery(topic)
		if delivery.Topic == "" || delivery.token == "" {
			r.fail("has a message without a topic or an ack token")
		}
		topic = delivery.Topic
		deliveries = append(deliveries, delivery)
	}
	if err := r.finish(); err != nil {
		return nil, err
	}
	return deliveries, nil
}

func (r *reader) delivery(topic string) *Delivery {
	flags := r.flags(deliveryFlags)
	d := &Delivery{Topic: topic, Priority: defaultPriority}
	d.Partition, d.Offset, d.Timestamp = int(r.uint(4)), int64(r.uint(8)), r.time()
	if flags&flagTopic != 0 {
		d.Topic = r.string()
	}
	if flags&flagID != 0 {
		d.ID = r.string()
	}
	if flags&flagKey != 0 {
		d.Key = r.string()
	}
	if flags&flagContentType != 0 {
		d.ContentType = r.string()
	}
	if flags&flagHeaders != 0 {
		for count := r.uint(4); count > 0 && r.err == nil; count-- {
			header := Header{Name: r.string()}
			if length := r.uint(4); length != math.MaxUint32 {
				header.Value = r.take(length)
			}
			d.Headers = append(d.Headers, header)
		}
	}
	if flags&flagDelay != 0 {
		d.DeliverAt = r.time()
	}
	if flags&flagTTL != 0 {
		d.ExpiresAt = r.time()
	}
	if flags&flagPriority != 0 {
		d.Priority = int(r.uint(1))
	}
	if flags&flagProducer != 0 {
		d.Producer, d.Sequence = r.string(), int64(r.uint(8))
	}
	if flags&flagCreateTime != 0 {
		d.CreateTime = r.time()
	}
	if flags&flagLease != 0 {
		d.Attempt, d.token = int(r.uint(4)), r.string()
	}
	if flags&flagPayload != 0 {
		d.payload = r.bytes()
	}
	return d
}
