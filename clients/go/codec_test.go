package sprawl

import (
	"encoding/hex"
	"strings"
	"testing"
	"time"
)

func unhex(text string) []byte {
	return must(hex.DecodeString(strings.Join(strings.Fields(text), "")))
}

var (
	resultsExample = unhex(`0102 02000000
		c800 0000 00000000 0000000000000000 0100000061
		c800 0100 02000000 0100000000000000 0100000062`)
	pullExample = unhex(`0104 02000000 0100 0700000000000000
		ff0f 02000000 0300000000000000 0400000000000000 0100000074 0100000069 01000000ff
		0100000063 02000000 010000006e ffffffff 0b000000 5472616365506172656e74 0100000070
		0500000000000000 0600000000000000 09 0100000077 0800000000000000 0900000000000000
		02000000 0100000078 00000000
		0004 00000000 0000000000000000 0000000000000000 01000000 0100000079`)
)

func TestPublishRequestHasTheDocumentedLayout(t *testing.T) {
	b := batch{producer: &Producer{}, data: new([]byte)}
	b.add(&Message{Topic: "orders", ID: "a", Payload: []byte("hi")}, 1)
	b.add(&Message{
		Topic: "orders", ID: "b", Key: "k", ContentType: "c", Headers: map[string]string{"h": "v"},
		Delay: time.Nanosecond, TTL: 2 * time.Millisecond, Priority: new(0),
	}, 2)
	body, _ := b.encode(nil, []*entry{&b.entries[0], &b.entries[1]}, defaultBatchBytes)
	equal(t, body, unhex(`0101 02000000 0300 060000006f7264657273 0100000061 020000006869
		fe00 0100000062 010000006b 0100000063 01000000 0100000068 0100000076
		0100000000000000 0200000000000000 00 00000000`))
}

func TestResponsesDecodeEveryField(t *testing.T) {
	results := make([]result, 2)
	matches(t, decodeResults(resultsExample, results), nil)
	equal(t, results[1].receipt, Receipt{ID: "b", Partition: 2, Offset: 1, Duplicate: true})
	deliveries := must(decodePull(pullExample))
	equal(t, deliveries, []*Delivery{{
		ID: "i", Topic: "t", Partition: 2, Offset: 3, Key: "\xff", ContentType: "c", Priority: 9,
		Headers: []Header{{"n", nil}, {"TraceParent", []byte("p")}}, Attempt: 2, token: "x",
		Timestamp: time.UnixMilli(4), DeliverAt: time.UnixMilli(5), ExpiresAt: time.UnixMilli(6),
		CreateTime: time.UnixMilli(9), Producer: "w", Sequence: 8, payload: []byte{},
	}, {
		Topic: "t", Priority: 4, Attempt: 1, token: "y", Timestamp: time.UnixMilli(0),
	}})
	equal(t, deliveries[0].TraceCarrier(), map[string]string{"traceparent": "p"})
}

// FuzzDecode checks that a response with one byte more or less than a valid one is rejected.
func FuzzDecode(f *testing.F) {
	for _, example := range [][]byte{resultsExample, pullExample} {
		for end := range len(example) + 1 {
			f.Add(example[:end])
		}
	}
	f.Fuzz(func(t *testing.T, body []byte) {
		for _, decode := range []func([]byte) error{
			func(body []byte) error { return decodeResults(body, make([]result, 2)) },
			func(body []byte) error { _, err := decodePull(body); return err },
		} {
			if err := decode(body); err != nil {
				matches(t, err, ErrProtocol)
				continue
			}
			matches(t, decode(body[:len(body)-1]), ErrProtocol)
			matches(t, decode(append(body[:len(body):len(body)], 0)), ErrProtocol)
		}
	})
}
