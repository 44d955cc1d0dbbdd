package sprawl

import (
	"context"
	"errors"
	"net/http"
	"strings"
	"testing"
)

// writerProducer returns a producer with one lane, and the Sprawl-Writer header of each request
// without the producer's name.
func writerProducer(t *testing.T, handler publishHandler) (*Producer, *record[string]) {
	t.Parallel()
	headers := &record[string]{}
	node := serve(t, func(w http.ResponseWriter, r *http.Request) {
		items := readItems(r)
		name, position, _ := strings.Cut(r.Header.Get("Sprawl-Writer"), "/")
		if name != "" && !strings.HasPrefix(items[0].id, name+"-") {
			t.Errorf("id %q is not of writer %q", items[0].id, name)
		}
		handler(w, headers.add(position), items)
	})
	p := must(connect(t, node).NewProducer(ProducerConfig{MaxInFlight: 1, Linger: 2 * patience}))
	t.Cleanup(func() { p.Close(testContext(t)) })
	return p, headers
}

func TestBatchKeepsItsNumberOverRetriesAndHalving(t *testing.T) {
	p, headers := writerProducer(t, func(w http.ResponseWriter, n int, in []item) {
		switch n {
		case 1:
			panic(http.ErrAbortHandler)
		case 2:
			problem(w, 413, "no")
		case 5:
			writeResults(w, in, 422)
		default:
			writeResults(w, in)
		}
	})
	matches(t, errors.Join(sendKeys(t, p, "a", "a")...), nil)
	matches(t, sendKeys(t, p, "a")[0], ErrNotStored)
	matches(t, sendKeys(t, p, "a")[0], nil)
	equal(t, headers.all(), []string{"1/1", "1/1", "1/1", "1/1", "1/2", "1/3"})
}

func TestUnknownOutcomeEndsTheLaneAndItsResendHasNoHeader(t *testing.T) {
	p, headers := writerProducer(t, func(w http.ResponseWriter, n int, in []item) {
		switch n {
		case 1:
			writeResults(w, in, 504)
		case 2:
			problem(w, 403, "no")
		default:
			writeResults(w, in)
		}
	})
	ctx := testContext(t)
	err := sendKeys(t, p, "a")[0]
	matches(t, err, ErrOutcomeUnknown)
	matches(t, sendKeys(t, p, "a")[0], nil)
	for _, id := range []string{err.(*PublishError).ID, "mine"} {
		must(p.Send(ctx, Message{Topic: "t"}))
		must(p.Send(ctx, Message{Topic: "t", ID: id}))
		matches(t, p.Flush(ctx), nil)
	}
	equal(t, headers.all(), []string{"1/1", "1/1", "2/1", "", "2/3"})
}

func TestAbandonedWaitEndsTheLane(t *testing.T) {
	p, headers := writerProducer(t, storeAll)
	ended, cancel := context.WithCancel(context.Background())
	cancel()
	_, err := must(p.Send(testContext(t), Message{Topic: "t"})).Wait(ended)
	matches(t, err, ErrOutcomeUnknown)
	matches(t, p.Flush(testContext(t)), nil)
	matches(t, sendKeys(t, p, "a")[0], nil)
	equal(t, headers.all(), []string{"1/1", "2/1"})
}
