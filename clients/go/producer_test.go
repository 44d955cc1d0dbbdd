package sprawl

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"testing"
	"time"
)

type publishHandler func(w http.ResponseWriter, attempt int, items []item)

func storeAll(w http.ResponseWriter, _ int, items []item) { writeResults(w, items) }

// mockProducer returns a producer that sends only full or flushed batches, and its requests.
func mockProducer(
	t *testing.T, config ProducerConfig, handler publishHandler,
) (*Producer, *record[[]item]) {
	t.Parallel()
	requests := &record[[]item]{}
	node := serve(t, func(w http.ResponseWriter, r *http.Request) {
		items := readItems(r)
		handler(w, requests.add(items), items)
	})
	if config.Linger == 0 {
		config.Linger = 2 * patience
	}
	producer := must(connect(t, node).NewProducer(config))
	t.Cleanup(func() { producer.Close(testContext(t)) })
	return producer, requests
}

// sendKeys sends and flushes one message per key, with its index as the payload.
func sendKeys(t *testing.T, p *Producer, keys ...string) []error {
	ctx := testContext(t)
	var futures []Future
	for i, key := range keys {
		message := Message{Topic: "t", Key: key, Payload: []byte(strconv.Itoa(i))}
		futures = append(futures, must(p.Send(ctx, message)))
	}
	flushErr := p.Flush(ctx)
	errs := make([]error, len(keys))
	for i, future := range futures {
		_, errs[i] = future.Wait(ctx)
	}
	equal(t, flushErr == nil, errors.Join(errs...) == nil)
	return errs
}

func TestLingerSendsWithoutFlush(t *testing.T) {
	p, _ := mockProducer(t, ProducerConfig{Linger: time.Millisecond}, storeAll)
	receipt := must(p.Publish(testContext(t), Message{Topic: "t", ID: "mine"}))
	equal(t, receipt, Receipt{ID: "mine", Partition: 3})
}

func TestRetriesRepeatIDsInOrder(t *testing.T) {
	p, requests := mockProducer(t, ProducerConfig{}, func(w http.ResponseWriter, n int, in []item) {
		switch n {
		case 1:
			panic(http.ErrAbortHandler)
		case 2:
			writeResults(w, in, 504, 504)
		case 3:
			w.Write([]byte("garbage"))
		case 4:
			writeResults(w, in, 503, 504)
		default:
			writeResults(w, in)
		}
	})
	equal(t, sendKeys(t, p, "a", "a"), []error{nil, nil})
	sent := requests.all()
	equal(t, sent[1:], [][]item{sent[0], sent[0], sent[0], sent[0]})
	equal(t, sent[0][0].id == sent[0][1].id, false)
}

func TestRetryAfterIsTheMinimumWait(t *testing.T) {
	p, _ := mockProducer(t, ProducerConfig{}, func(w http.ResponseWriter, n int, in []item) {
		switch n {
		case 1:
			w.Header().Set("Retry-After", "1")
			problem(w, 503, "no")
		case 2:
			writeResults(w, in, 429)
		default:
			writeResults(w, in)
		}
	})
	start := time.Now()
	matches(t, sendKeys(t, p, "a")[0], nil)
	equal(t, time.Since(start) >= 2*time.Second, true)
}

func TestOvertakenMessageFailsInsteadOfRetrying(t *testing.T) {
	config := ProducerConfig{MaxInFlight: 1}
	p, requests := mockProducer(t, config, func(w http.ResponseWriter, n int, in []item) {
		if n == 1 {
			writeResults(w, in, 503, 200, 504, 200, 503, 504, 503, 200, 200, 503)
		} else {
			writeResults(w, in)
		}
	})
	errs := sendKeys(t, p, "a", "a", "b", "b", "c", "c", "", "", "d", "d")
	matches(t, errs[0], ErrNotStored, ErrKeyOrder)
	matches(t, errs[2], ErrOutcomeUnknown, ErrKeyOrder)
	matches(t, errs[4], ErrNotStored, ErrKeyOrder)
	matches(t, errors.Join(errs[5:]...), nil)
	sent := requests.all()
	equal(t, sent[1:], [][]item{{sent[0][5], sent[0][6], sent[0][9]}})
}

func TestLaterBatchesOfAKeyWaitForRetries(t *testing.T) {
	config := ProducerConfig{BatchMessages: 1}
	p, requests := mockProducer(t, config, func(w http.ResponseWriter, n int, in []item) {
		if n == 1 {
			writeResults(w, in, 503)
		} else {
			writeResults(w, in)
		}
	})
	matches(t, errors.Join(sendKeys(t, p, "a", "a", "a")...), nil)
	order := ""
	for _, request := range requests.all() {
		order += request[0].payload
	}
	equal(t, order, "0012")
}

func TestOversizedBatchIsHalvedAndOneMessageFailsAlone(t *testing.T) {
	var stored record[string]
	p, _ := mockProducer(t, ProducerConfig{}, func(w http.ResponseWriter, _ int, in []item) {
		if len(in) > 1 || in[0].payload == "2" {
			problem(w, 413, "no")
			return
		}
		stored.add(in[0].payload)
		writeResults(w, in)
	})
	matches(t, sendKeys(t, p, "a", "a", "a", "a", "a")[2], ErrNotStored, ErrTooLarge)
	equal(t, stored.all(), []string{"0", "1", "3", "4"})
}

func TestInvalidMessageFailsAlone(t *testing.T) {
	p, _ := mockProducer(t, ProducerConfig{}, func(w http.ResponseWriter, _ int, in []item) {
		writeResults(w, in, 422)
	})
	for _, message := range []Message{
		{}, {Topic: "t", Key: "\xff"}, {Topic: "t", Priority: new(256)}, {Topic: "t", TTL: -1},
		{Topic: "t", Headers: map[string]string{"a": "\xff"}},
	} {
		_, err := p.Send(testContext(t), message)
		matches(t, err, ErrNotStored, ErrInvalid)
	}
	errs := sendKeys(t, p, "a", "a")
	var api *APIError
	equal(t, errors.As(errs[0], &api), true)
	equal(t, *api, APIError{422, "urn:test", "Test", "why", 0, true})
	matches(t, errs[1], nil)
}

func TestBrokenReusedConnectionStaysUnknownAfterARefusal(t *testing.T) {
	p, requests := mockProducer(t, ProducerConfig{}, func(w http.ResponseWriter, n int, in []item) {
		switch n {
		case 1:
			writeResults(w, in)
		case 2:
			panic(http.ErrAbortHandler)
		default:
			problem(w, 403, "no")
		}
	})
	matches(t, sendKeys(t, p, "a")[0], nil)
	err := sendKeys(t, p, "a")[0]
	matches(t, err, ErrOutcomeUnknown, ErrPermissionDenied)
	equal(t, errors.Is(err, ErrNotStored), false)
	equal(t, err.(*PublishError).ID, requests.all()[1][0].id)
	matches(t, sendKeys(t, p, "a")[0], ErrNotStored)
}

func TestDeliveryTimeoutTellsNotStoredFromUnknown(t *testing.T) {
	t.Parallel()
	respond := func(stored string) string {
		return serve(t, func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Retry-After", "100")
			problem(w, 503, stored)
		})
	}
	ctx := testContext(t)
	futures := map[Future]error{}
	for node, want := range map[string]error{
		respond("no"): ErrNotStored, respond(""): ErrOutcomeUnknown,
	} {
		p := must(connect(t, node).NewProducer(ProducerConfig{DeliveryTimeout: 5 * time.Second}))
		defer p.Close(ctx)
		futures[must(p.Send(ctx, Message{Topic: "t"}))] = want
	}
	for future, want := range futures {
		_, err := future.Wait(ctx)
		matches(t, err, want, ErrDeliveryTimeout)
	}
}

func TestFullBufferBlocksSend(t *testing.T) {
	proceed := make(chan struct{})
	config := ProducerConfig{BufferBytes: 1}
	p, _ := mockProducer(t, config, func(w http.ResponseWriter, _ int, in []item) {
		<-proceed
		writeResults(w, in)
	})
	must(p.Send(testContext(t), Message{Topic: "t"}))
	short, cancel := context.WithTimeout(context.Background(), 100*time.Millisecond)
	defer cancel()
	_, err := p.Send(short, Message{Topic: "t"})
	close(proceed)
	matches(t, err, ErrNotStored, context.DeadlineExceeded)
	equal(t, sendKeys(t, p, "", "", ""), []error{nil, nil, nil})
}

func TestCloseFlushesAndRejectsFurtherMessages(t *testing.T) {
	p, requests := mockProducer(t, ProducerConfig{}, storeAll)
	ctx, payload := testContext(t), []byte("kept")
	must(p.Send(ctx, Message{Topic: "t", Payload: payload}))
	clear(payload)
	matches(t, p.Close(ctx), nil)
	equal(t, requests.all()[0][0].payload, "kept")
	_, err := p.Send(ctx, Message{Topic: "t"})
	matches(t, err, ErrNotStored, ErrClosed)
}

func TestCancelledCloseFailsTheRemainingMessages(t *testing.T) {
	closing, cancel := context.WithCancel(context.Background())
	proceed := make(chan struct{})
	defer close(proceed)
	config := ProducerConfig{BatchMessages: 1}
	p, _ := mockProducer(t, config, func(http.ResponseWriter, int, []item) {
		cancel()
		<-proceed
	})
	ctx, message := testContext(t), Message{Topic: "t", Key: "a"}
	sent, queued := must(p.Send(ctx, message)), must(p.Send(ctx, message))
	closed := p.Close(closing)
	matches(t, closed, context.Canceled)
	equal(t, closed.(*CloseError).Unsent, 2)
	_, err := sent.Wait(ctx)
	matches(t, err, ErrOutcomeUnknown, ErrClosed)
	_, err = queued.Wait(ctx)
	matches(t, err, ErrNotStored, ErrClosed)
}

func TestConcurrentSendersKeepTheirKeysInOrder(t *testing.T) {
	p, requests := mockProducer(t, ProducerConfig{BatchMessages: 7, BufferBytes: 8192}, storeAll)
	ctx, done := testContext(t), make(chan error)
	for sender := range 8 {
		go func() {
			for i := range 100 {
				must(p.Send(ctx, Message{Topic: "t", Key: fmt.Sprint(sender), ID: fmt.Sprint(i)}))
			}
			done <- p.Flush(ctx)
		}()
	}
	for range 8 {
		matches(t, <-done, nil)
	}
	next := map[string]int{}
	for _, request := range requests.all() {
		for _, message := range request {
			equal(t, message.id, fmt.Sprint(next[message.key]))
			next[message.key]++
		}
	}
	for sender := range 8 {
		equal(t, next[fmt.Sprint(sender)], 100)
	}
}

func TestTraceNeverOverwritesHeaders(t *testing.T) {
	inject := func(_ context.Context, carrier map[string]string) {
		carrier["traceparent"], carrier["tracestate"], carrier["baggage"] = "p", "s", "b"
	}
	p, requests := mockProducer(t, ProducerConfig{InjectTrace: inject}, storeAll)
	plain, traced := map[string]string{"a": "1"}, map[string]string{"TraceParent": "mine"}
	must(p.Send(testContext(t), Message{Topic: "t", Headers: plain}))
	must(p.Send(testContext(t), Message{Topic: "t", Headers: traced}))
	matches(t, p.Flush(testContext(t)), nil)
	sent := requests.all()[0]
	equal(t, sent[0].headers, map[string]string{"a": "1", "traceparent": "p", "tracestate": "s"})
	equal(t, sent[1].headers, traced)
	equal(t, len(plain), 1)
}

func TestPayloadIsEncryptedOnceAndTombstoneIsNot(t *testing.T) {
	config := ProducerConfig{Keyring: testRing("k1")}
	p, requests := mockProducer(t, config, func(w http.ResponseWriter, n int, in []item) {
		if n == 1 {
			problem(w, 503, "no")
		} else {
			writeResults(w, in)
		}
	})
	must(p.Send(testContext(t), Message{Topic: "t", Key: "a"}))
	matches(t, sendKeys(t, p, "a")[0], nil)
	sent := requests.all()
	equal(t, sent[1], sent[0])
	equal(t, sent[0][0].payload, "")
	equal(t, string(must(config.Keyring.Decrypt([]byte(sent[0][1].payload), "a"))), "0")
}

func TestSendAllocatesPerBatchOnly(t *testing.T) {
	node := serve(t, func(w http.ResponseWriter, r *http.Request) { writeResults(w, readItems(r)) })
	p := must(connect(t, node).NewProducer(ProducerConfig{Linger: patience}))
	ctx, message := testContext(t), Message{Topic: "t", Key: "k", Payload: make([]byte, 1024)}
	equal(t, testing.AllocsPerRun(500, func() { must(p.Send(ctx, message)) }), 0)
	matches(t, p.Close(ctx), nil)
}

func TestIdleProducerHasNoGoroutines(t *testing.T) {
	p, requests := mockProducer(t, ProducerConfig{}, storeAll)
	for range 2 {
		must(p.Send(testContext(t), Message{Topic: "t"}))
		matches(t, p.Flush(testContext(t)), nil)
		p.workers.Wait()
	}
	equal(t, len(requests.all()), 2)
}

func TestCertificateErrorFailsAPublishWithoutRetries(t *testing.T) {
	p := must(connect(t, unreachable(t), unreachable(t)).NewProducer(ProducerConfig{}))
	_, err := p.Publish(testContext(t), Message{Topic: "t"})
	matches(t, err, ErrNotStored)
	equal(t, untrusted(err), true)
}
