package sprawl

import (
	"strconv"
	"strings"
	"time"
)

// entryOverhead approximates the memory of a queued message beyond its encoded fields.
const entryOverhead = 192

// batch holds consecutive messages of a lane. They share one buffer and one condition, so that
// a message needs no allocation of its own.
type batch struct {
	producer *Producer
	entries  []entry
	data     *[]byte // The encoded messages, without their flags and topics.
	finished bool
	progress condition

	hasResend  bool // The application has supplied an id with the producer's own prefix.
	hasUnknown bool // The application has been told that an outcome is unknown.
}

// entry is a message in a batch. Other goroutines read only its id, done and outcome.
type entry struct {
	topic, key string
	id         string // Empty if the id is generated from the sequence.
	sequence   uint64
	flags      uint16
	start, end int // The range in batch.data.
	queued     time.Time
	mayExist   bool // An attempt may have stored the message.
	lastErr    error
	done       bool
	outcome    result
}

// add encodes a message, and returns the number of bytes that it takes from the buffer.
func (b *batch) add(m *Message, sequence uint64) int {
	e := entry{topic: m.Topic, key: m.Key, id: m.ID, sequence: sequence, queued: time.Now()}
	var scratch [64]byte
	e.start = len(*b.data)
	data := appendBytes(*b.data, e.appendID(scratch[:0], b.producer.idPrefix))
	*b.data, e.flags = appendFields(data, m)
	e.end = len(*b.data)
	b.entries = append(b.entries, e)
	b.hasResend = b.hasResend || strings.HasPrefix(m.ID, b.producer.idPrefix)
	return e.size()
}

// encode appends a request with the longest prefix of the entries that fits maxBytes, and returns
// the length of that prefix, which is at least one.
func (b *batch) encode(out []byte, entries []*entry, maxBytes int) ([]byte, int) {
	out = appendPreamble(out, kindPublish, 0)
	topic, count := "", 0
	for _, e := range entries {
		previous := len(out)
		if e.topic == topic {
			out = littleEndian.AppendUint16(out, e.flags|flagID)
		} else {
			out = appendBytes(littleEndian.AppendUint16(out, e.flags|flagID|flagTopic), e.topic)
		}
		if count > 0 && len(out)+e.end-e.start > maxBytes {
			out = out[:previous]
			break
		}
		out = append(out, (*b.data)[e.start:e.end]...)
		topic = e.topic
		count++
	}
	appendPreamble(out[:0], kindPublish, count)
	return out, count
}

// succeed and fail finish an entry. The caller holds the mutex, and then calls notify.
func (b *batch) succeed(e *entry, receipt Receipt) {
	e.done, e.outcome.receipt = true, receipt
	b.producer.buffered -= e.size()
}

func (b *batch) fail(e *entry, cause error) {
	p := b.producer
	e.done = true
	e.outcome.err = &PublishError{ID: e.messageID(p.idPrefix), Unknown: e.mayExist, Err: cause}
	b.hasUnknown = b.hasUnknown || e.mayExist
	p.buffered -= e.size()
	if p.failure == nil {
		p.failure = e.outcome.err
	}
}

func (b *batch) notify() {
	b.progress.broadcast()
	b.producer.space.broadcast()
}

func (e *entry) size() int { return e.end - e.start + len(e.topic) + entryOverhead }

func (e *entry) appendID(out []byte, prefix string) []byte {
	if e.id != "" {
		return append(out, e.id...)
	}
	return strconv.AppendUint(append(out, prefix...), e.sequence, 36)
}

func (e *entry) messageID(prefix string) string { return string(e.appendID(nil, prefix)) }
