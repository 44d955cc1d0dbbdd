package sprawl

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"sync/atomic"
	"testing"
	"time"
)

// With both routings, n1 leads key "21" and id "c", and n2 leads key "foobar" and id "q".
const (
	byRanges = `"routing":"range","leaders":["n2","n1"],"ranges":[
		{"start":"0000000000000000","partition":1},{"start":"8000000000000000","partition":0}]`
	byModulo = `"routing":"modulo","leaders":["n1","n2","n1","n1","n1"],"ranges":[]`
)

// routedNode is a mock that reports routes, and records the other requests.
type routedNode struct {
	url     string
	lookups atomic.Int32
	log     record[routedRequest]
	seen    int                            // The requests that take has returned.
	handler atomic.Pointer[publishHandler] // Replaces storeAll.
}

type routedRequest struct{ writer, payloads string }

// newRoutedNode starts a node. Without routes, it answers a lookup with 404.
func newRoutedNode(t *testing.T, id, routes string) *routedNode {
	n := &routedNode{}
	n.answer(storeAll)
	n.url = serve(t, func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/topics/t/routes" {
			n.lookups.Add(1)
			if routes == "" {
				problem(w, 404, "")
			} else {
				fmt.Fprintf(w, `{"node":%q,%s}`, id, routes)
			}
			return
		}
		items := readItems(r)
		request := routedRequest{writer: r.Header.Get("Sprawl-Writer")}
		for _, message := range items {
			request.payloads += message.payload
		}
		(*n.handler.Load())(w, n.log.add(request), items)
	})
	return n
}

func (n *routedNode) answer(handler publishHandler) { n.handler.Store(&handler) }

// take returns the payloads of each request since the previous call.
func (n *routedNode) take() (payloads []string) {
	for _, request := range n.log.all()[n.seen:] {
		payloads = append(payloads, request.payloads)
		n.seen++
	}
	return payloads
}

func (n *routedNode) lastWriter() string {
	requests := n.log.all()
	return requests[len(requests)-1].writer
}

// warmProducer returns a producer with one lane, after its first batch and lookup.
func warmProducer(t *testing.T, nodes ...*routedNode) *Producer {
	var urls []string
	for _, node := range nodes {
		urls = append(urls, node.url)
	}
	p := must(connect(t, urls...).NewProducer(ProducerConfig{MaxInFlight: 1, Linger: 2 * patience}))
	t.Cleanup(func() { p.Close(testContext(t)) })
	matches(t, sendKeys(t, p, "foobar")[0], nil)
	p.workers.Wait()
	equal(t, nodes[0].take(), []string{"0"})
	return p
}

func routedProducer(t *testing.T, routes string) (p *Producer, n1, n2 *routedNode) {
	n1, n2 = newRoutedNode(t, "n1", routes), newRoutedNode(t, "n2", routes)
	return warmProducer(t, n1, n2), n1, n2
}

func TestHashesMatchKnownVectors(t *testing.T) {
	for key, want := range map[string]int32{
		"21": -973932308, "foobar": -790332482, "abc": 479470107,
		"a-little-bit-long-string": -985981536,
	} {
		equal(t, int32(murmur2([]byte(key))), want)
	}
	equal(t, slotOf([]byte("abc")), 0xba7816bf8f01cfea)
	routes := topicRoutes{ranges: []slotRange{{0, 1}, {10, 0}}}
	equal(t, []int{routes.partitionOfSlot(9), routes.partitionOfSlot(10)}, []int{1, 0})
}

func TestMalformedRoutesAreRejected(t *testing.T) {
	for _, fields := range []string{
		`"routing":"modulo","leaders":[]`,
		`"routing":"other","leaders":["n1"]`,
		`"routing":"range","leaders":["n1"],"ranges":[]`,
		`"routing":"range","leaders":["n1"],"ranges":[{"start":"01","partition":0}]`,
		`"routing":"range","leaders":["n1"],"ranges":[{"start":"00","partition":1}]`,
	} {
		_, _, err := decodeRoutes([]byte(`{"node":"n1",` + fields + `}`))
		matches(t, err, ErrProtocol)
	}
}

func TestBatchIsSplitByLeader(t *testing.T) {
	for _, routes := range []string{byRanges, byModulo} {
		p, n1, n2 := routedProducer(t, routes)
		for i, message := range []Message{
			{Key: "foobar"}, {Key: "21"}, {ID: "q"}, {ID: "c"}, {Key: "foobar"},
		} {
			message.Topic, message.Payload = "t", []byte(strconv.Itoa(i))
			must(p.Send(testContext(t), message))
		}
		matches(t, p.Flush(testContext(t)), nil)
		equal(t, n1.take(), []string{"13"})
		equal(t, n2.take(), []string{"024"})
		equal(t, n1.lastWriter(), n2.lastWriter())
		equal(t, []int32{n1.lookups.Load(), n2.lookups.Load()}, []int32{1, 1})
	}
}

func TestOversizedPartIsHalvedAlone(t *testing.T) {
	p, n1, n2 := routedProducer(t, byRanges)
	n2.answer(func(w http.ResponseWriter, _ int, in []item) {
		if len(in) > 1 {
			problem(w, 413, "no")
		} else {
			writeResults(w, in)
		}
	})
	matches(t, errors.Join(sendKeys(t, p, "foobar", "21", "foobar")...), nil)
	equal(t, n1.take(), []string{"1"})
	equal(t, n2.take(), []string{"02", "0", "2"})
}

func TestFailedLeaderIsReplacedByTheCurrentNode(t *testing.T) {
	for _, failure := range []publishHandler{
		func(http.ResponseWriter, int, []item) { panic(http.ErrAbortHandler) },
		func(w http.ResponseWriter, _ int, _ []item) { problem(w, 503, "no") },
		func(w http.ResponseWriter, _ int, in []item) { writeResults(w, in, 504) },
	} {
		p, n1, n2 := routedProducer(t, byRanges)
		n2.answer(failure)
		matches(t, errors.Join(sendKeys(t, p, "foobar", "21")...), nil)
		equal(t, n1.lastWriter(), n2.lastWriter())
		matches(t, sendKeys(t, p, "foobar")[0], nil)
		equal(t, n1.take(), []string{"1", "0", "0"})
		equal(t, n2.take(), []string{"0"})

		// Only a lookup after the node's pause finds it again.
		n2.answer(storeAll)
		p.router.refresh(testContext(t), "t")
		equal(t, n2.lookups.Load(), 1)
		p.client.nodeIDs.nodes[1].notBefore = time.Now()
		p.router.refresh(testContext(t), "t")
		matches(t, sendKeys(t, p, "foobar")[0], nil)
		equal(t, n2.take(), []string{"0"})
	}
}

func TestCloseFailsOnlyTheUnansweredPart(t *testing.T) {
	p, _, n2 := routedProducer(t, byRanges)
	ctx, proceed := testContext(t), make(chan struct{})
	defer close(proceed)
	n2.answer(func(http.ResponseWriter, int, []item) { <-proceed })
	held := must(p.Send(ctx, Message{Topic: "t", Key: "foobar"}))
	answered := must(p.Send(ctx, Message{Topic: "t", Key: "21"}))
	closing, cancel := context.WithCancel(ctx)
	closed := make(chan error)
	go func() { closed <- p.Close(closing) }()
	must(answered.Wait(ctx))
	eventually(t, "the held request", func() bool { return len(n2.log.all()) == 1 })
	cancel()
	equal(t, (<-closed).(*CloseError).Unsent, 1)
	_, err := held.Wait(ctx)
	matches(t, err, ErrOutcomeUnknown, ErrClosed)
}

func TestFailedLookupIsCachedAndChangesNothing(t *testing.T) {
	p, n1, n2 := routedProducer(t, "")
	matches(t, errors.Join(sendKeys(t, p, "foobar", "21")...), nil)
	p.workers.Wait()
	equal(t, n1.take(), []string{"01"})
	equal(t, []int32{n1.lookups.Load(), n2.lookups.Load()}, []int32{1, 1})
}

func TestOneURLNeedsNoLookup(t *testing.T) {
	node := newRoutedNode(t, "n1", byRanges)
	warmProducer(t, node)
	equal(t, node.lookups.Load(), 0)
}

func TestLookupDelaysNeitherSendNorCloseAndNeverFailsOver(t *testing.T) {
	first := serve(t, func(w http.ResponseWriter, r *http.Request) {
		if r.Method == "GET" {
			problem(w, 503, "no")
		} else {
			writeResults(w, readItems(r))
		}
	})
	asked := make(chan struct{})
	second := serve(t, func(_ http.ResponseWriter, r *http.Request) {
		close(asked)
		<-r.Context().Done()
	})
	p := must(connect(t, first, second).NewProducer(ProducerConfig{}))
	matches(t, sendKeys(t, p, "a")[0], nil)
	<-asked
	matches(t, sendKeys(t, p, "a")[0], nil)
	matches(t, p.Close(testContext(t)), nil)
	equal(t, p.client.current.Load(), 0)
	// A lookup that had run into its timeout would have paused the second node.
	equal(t, p.client.nodeIDs.unknown(), []int{1})
}

func TestStaleRoutesAreRefreshedWhileANodeIsDown(t *testing.T) {
	n1, n2 := newRoutedNode(t, "n1", byRanges), newRoutedNode(t, "n2", byRanges)
	p := warmProducer(t, n1, n2, &routedNode{url: unreachable(t)})
	p.client.nodeIDs.nodes[2].notBefore = time.Now()
	p.router.topics["t"] = cachedRoutes{p.router.topics["t"].routes, time.Now()}
	for range 2 {
		matches(t, sendKeys(t, p, "foobar")[0], nil)
		p.workers.Wait()
	}
	equal(t, n2.take(), []string{"0", "0"})
	equal(t, []int32{n1.lookups.Load(), n2.lookups.Load()}, []int32{2, 1})
}

func TestFullCacheTakesATopicOnlyAfterAnExpiry(t *testing.T) {
	now := time.Now()
	r := router{topics: map[string]cachedRoutes{}}
	for i := range maxRoutedTopics {
		r.topics[strconv.Itoa(i)] = cachedRoutes{expires: now.Add(routeCacheTime)}
	}
	equal(t, r.makeRoom("0", now), true)
	equal(t, r.makeRoom("new", now), false)
	equal(t, r.makeRoom("new", now.Add(routeCacheTime)), true)
}
