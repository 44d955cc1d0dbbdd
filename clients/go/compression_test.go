package sprawl

import (
	"bytes"
	"compress/gzip"
	"crypto/rand"
	"errors"
	"io"
	"net/http"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"
)

const refusal = `{"type":"urn:test","detail":"why","stored":"no"}`

// wire is a request as a node receives it.
type wire struct {
	accepted, coding string
	body             []byte
}

func readWire(r *http.Request) wire {
	body := must(io.ReadAll(r.Body))
	return wire{r.Header.Get("Accept-Encoding"), r.Header.Get("Content-Encoding"), body}
}

// gzipped compresses at level 1.
func gzipped(content []byte) []byte {
	var out bytes.Buffer
	writer := must(gzip.NewWriterLevel(&out, 1))
	must(writer.Write(content))
	writer.Close()
	return out.Bytes()
}

func connectWith(t *testing.T, compression Compression, handler http.HandlerFunc) *Client {
	client := must(NewClient(Config{Nodes: []string{serve(t, handler)}, Compression: compression}))
	t.Cleanup(client.Close)
	return client
}

func answer(status int, coding string, body []byte) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Encoding", coding)
		w.WriteHeader(status)
		w.Write(body)
	}
}

func publishOne(t *testing.T, client *Client, payload []byte) error {
	producer := must(client.NewProducer(ProducerConfig{Linger: time.Millisecond}))
	defer producer.Close(testContext(t))
	_, err := producer.Publish(testContext(t), Message{Topic: "t", Payload: payload})
	return err
}

func TestRequestIsCompressedOnlyIfLargeAndSmallerForIt(t *testing.T) {
	text := []byte(strings.Repeat("an order of 7 items; ", 500))
	noise := make([]byte, 4096)
	rand.Read(noise)
	for name, test := range map[string]struct {
		compression Compression
		body        []byte
		want        wire
	}{
		"no option":       {CompressionNone, text, wire{"", "", text}},
		"no body":         {CompressionGzip, nil, wire{"gzip", "", []byte{}}},
		"below threshold": {CompressionGzip, text[:1023], wire{"gzip", "", text[:1023]}},
		"at threshold":    {CompressionGzip, text[:1024], wire{"gzip", "gzip", gzipped(text[:1024])}},
		"large":           {CompressionGzip, text, wire{"gzip", "gzip", gzipped(text)}},
		"incompressible":  {CompressionGzip, noise, wire{"gzip", "", noise}},
	} {
		t.Run(name, func(t *testing.T) {
			var requests record[wire]
			var kept record[string]
			client := connectWith(t, test.compression, func(_ http.ResponseWriter, r *http.Request) {
				requests.add(readWire(r))
				kept.add(r.Header.Get("If-None-Match"))
			})
			header := http.Header{"If-None-Match": {"*"}}
			req := request{method: "PUT", path: "/", body: test.body, header: header}
			// A retry sends the same request value, and may get a used writer.
			for range 2 {
				must(client.attempt(testContext(t), req))
			}
			equal(t, requests.all(), []wire{test.want, test.want})
			equal(t, kept.all(), []string{"*", "*"})
			equal(t, len(header), 1)
		})
	}
}

func TestPublishIsCompressed(t *testing.T) {
	var received record[item]
	client := connectWith(t, CompressionGzip, func(w http.ResponseWriter, r *http.Request) {
		r.Body = must(gzip.NewReader(r.Body))
		items := readItems(r)
		received.add(items[0])
		writeResults(w, items)
	})
	payload := strings.Repeat("x", 5000)
	matches(t, publishOne(t, client, []byte(payload)), nil)
	equal(t, received.all()[0].payload, payload)
}

func TestResponsesAreDecompressed(t *testing.T) {
	list := []byte(`{"topics":[{"name":"t"}]}`)
	for _, handler := range []http.HandlerFunc{
		answer(200, "gzip", gzipped(list)),
		answer(200, "GZip", slices.Concat(gzipped(list[:9]), gzipped(list[9:]))),
		answer(200, "identity", list),
	} {
		client := connectWith(t, CompressionGzip, handler)
		equal(t, must(client.ListTopics(testContext(t))), []TopicSummary{{Name: "t"}})
	}
	client := connectWith(t, CompressionGzip, answer(403, "gzip", gzipped([]byte(refusal))))
	err := publishOne(t, client, nil)
	matches(t, err, ErrNotStored, ErrPermissionDenied)
	api, _ := errors.AsType[*APIError](err)
	equal(t, api.Detail, "why")
}

func TestUndecodableResponseLeavesThePublishUnknown(t *testing.T) {
	good := gzipped([]byte(refusal))
	badChecksum := slices.Clone(good)
	badChecksum[len(good)-8] ^= 1
	for name, test := range map[string]struct {
		compression Compression
		coding      string
		body        []byte
	}{
		"not gzip":       {CompressionGzip, "gzip", []byte(refusal)},
		"empty":          {CompressionGzip, "gzip", nil},
		"truncated":      {CompressionGzip, "gzip", good[:len(good)-1]},
		"bad checksum":   {CompressionGzip, "gzip", badChecksum},
		"trailing bytes": {CompressionGzip, "gzip", slices.Concat(good, []byte("more"))},
		"other coding":   {CompressionGzip, "zstd", []byte(refusal)},
		"two codings":    {CompressionGzip, "gzip, gzip", gzipped(good)},
		"no option":      {CompressionNone, "gzip", good},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			for _, code := range []int{200, 400} {
				malformed := answer(code, test.coding, test.body)
				_, err := connectWith(t, test.compression, malformed).ListTopics(testContext(t))
				matches(t, err, ErrProtocol)

				var attempts record[bool]
				client := connectWith(t, test.compression, func(w http.ResponseWriter, r *http.Request) {
					if attempts.add(true) == 1 {
						malformed(w, r)
					} else {
						problem(w, 403, "no")
					}
				})
				matches(t, publishOne(t, client, nil), ErrOutcomeUnknown)
			}
		})
	}
}

func TestOutageWithAnUndecodableBodyIsRetried(t *testing.T) {
	var attempts record[bool]
	client := connectWith(t, CompressionNone, func(w http.ResponseWriter, r *http.Request) {
		if attempts.add(true) == 1 {
			answer(503, "br", []byte("a proxy's page"))(w, r)
		} else {
			io.WriteString(w, "{}")
		}
	})
	must(client.ListTopics(testContext(t)))
}

func TestSizeLimitAppliesToTheDecompressedResponse(t *testing.T) {
	content := make([]byte, 1<<20)
	member := gzipped(content)
	equal(t, must(decompress(member, len(content))), content)
	_, err := decompress(member, len(content)-1)
	equal(t, err != nil, true)

	atLimit := bytes.Repeat(member, maxResponseBytes/len(content))
	body := slices.Concat(atLimit, gzipped([]byte{0}))
	client := connectWith(t, CompressionGzip, answer(200, "gzip", body))
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	_, err = client.ListTopics(testContext(t))
	runtime.ReadMemStats(&after)
	matches(t, err, ErrProtocol)
	equal(t, strings.Contains(err.Error(), "more than 268435456 bytes"), true)
	equal(t, after.TotalAlloc-before.TotalAlloc < maxResponseBytes/8, true)
}

func TestUnsupportedCodingIsAPermanentError(t *testing.T) {
	var codings record[string]
	client := connectWith(t, CompressionGzip, func(w http.ResponseWriter, r *http.Request) {
		codings.add(readWire(r).coding)
		problem(w, 415, "")
	})
	err := publishOne(t, client, make([]byte, 5000))
	matches(t, err, ErrNotStored)
	equal(t, status(err), 415)
	equal(t, codings.all(), []string{"gzip"})
}

func TestUnknownCompressionIsRejected(t *testing.T) {
	for _, compression := range []Compression{-1, CompressionGzip + 1} {
		_, err := NewClient(Config{Nodes: []string{serve(t, nil)}, Compression: compression})
		matches(t, err, ErrInvalid)
	}
}
