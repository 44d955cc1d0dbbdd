package sprawl

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"path"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

// mockGroup serves one group. Its tokens are the ids of the items.
type mockGroup struct {
	ackWait, sessionTimeout float64
	pulls                   chan []item
	expired                 []string
	prefetches              record[string]
	joins                   record[string]
	removed                 atomic.Int32 // Members up to this number get 404.
	failures                atomic.Int32 // This many further requests get 503.
	calls                   record[string]
	errs                    record[error]
}

func (g *mockGroup) handle(w http.ResponseWriter, r *http.Request) {
	var in struct {
		tokenRequest
		InstanceID string `json:"instance_id"`
	}
	json.NewDecoder(r.Body).Decode(&in)
	var member int32
	fmt.Sscanf(r.URL.Path, "/subscriptions/g~%d", &member)
	switch verb := path.Base(r.URL.Path); {
	case g.failures.Add(-1) >= 0:
		problem(w, 503, "")
	case verb == "subscribe":
		number := g.joins.add(in.InstanceID)
		fmt.Fprintf(w, `{"id":"g~%d","session_timeout":%v}`, number, g.sessionTimeout)
	case verb == "seek":
		g.calls.add(r.URL.Path)
	case r.Method == "PATCH":
		fmt.Fprint(w, `{"ack_wait":600,"backoff":[1]}`)
	case member <= g.removed.Load():
		problem(w, 404, "")
	case verb == "messages":
		g.prefetches.add(r.Header.Get("Sprawl-Prefetch"))
		select {
		case items := <-g.pulls:
			w.Write(encodePull(items))
		case <-r.Context().Done():
		}
	case r.Method == "GET":
		fmt.Fprintf(w, `{"ack_wait":%v}`, g.ackWait)
	case r.Method == "DELETE":
		g.calls.add("leave " + verb)
	default:
		if in.DeadLetter {
			verb = "dead"
		}
		g.calls.add(fmt.Sprint(verb, slices.Sorted(slices.Values(in.Tokens)), in.Delay))
		json.NewEncoder(w).Encode(tokenResponse{g.expired})
	}
}

func (g *mockGroup) called(call string) func() bool {
	return func() bool { return slices.Contains(g.calls.all(), call) }
}

func encodePull(items []item) []byte {
	out := append(appendPreamble(nil, kindPull, len(items)), 0, 0)
	for offset, message := range items {
		out = littleEndian.AppendUint16(out, flagTopic|flagKey|flagLease|flagPayload)
		out = littleEndian.AppendUint64(append(out, 0, 0, 0, 0), uint64(offset))
		out = appendBytes(appendBytes(append(out, make([]byte, 8)...), "t"), message.key)
		out = appendBytes(appendBytes(append(out, 1, 0, 0, 0), message.id), message.payload)
	}
	return out
}

// keyed returns one message per key, with the tokens 0, 1, and so on.
func keyed(keys string) (items []item) {
	for i, key := range strings.Split(keys, "") {
		items = append(items, item{key: key, id: fmt.Sprint(i)})
	}
	return items
}

func (g *mockGroup) start(t *testing.T, config ConsumerConfig, pulls ...[]item) *Consumer {
	t.Parallel()
	if g.ackWait == 0 {
		g.ackWait = 600
	}
	if g.sessionTimeout == 0 {
		g.sessionTimeout = 600
	}
	g.pulls = make(chan []item, len(pulls))
	for _, items := range pulls {
		g.pulls <- items
	}
	if config.Subscription == "" {
		config.Group = "g"
	}
	config.Topics, config.OnError = []string{"t"}, func(err error) { g.errs.add(err) }
	client := connect(t, serve(t, g.handle), serve(t, g.handle))
	consumer := must(client.Subscribe(testContext(t), config))
	t.Cleanup(func() { consumer.Close(testContext(t)) })
	return consumer
}

func TestCloseSettlesAndLeavesWithoutNackingTheRest(t *testing.T) {
	var g mockGroup
	c, ctx := g.start(t, ConsumerConfig{}, keyed("abcdef")), testContext(t)
	first := must(c.Next(ctx))
	g.failures.Store(2)
	matches(t, first.Ack(), nil)
	matches(t, first.Nack(0), ErrSettled)
	matches(t, must(c.Next(ctx)).Nack(time.Second), nil)
	matches(t, must(c.Next(ctx)).DeadLetter(), nil)
	held := must(c.Next(ctx))
	matches(t, c.Close(ctx), nil)
	equal(t, g.calls.all(), []string{"ack[0]", "nack[1]1000ms", "dead[2]", "leave g~1"})
	matches(t, held.Ack(), ErrClosed)
	_, err := c.Next(ctx)
	matches(t, err, ErrClosed)
}

func TestCloseOfSubscriptionReleasesTheRest(t *testing.T) {
	var g mockGroup
	c, ctx := g.start(t, ConsumerConfig{Subscription: "s"}, keyed("abc")), testContext(t)
	must(c.Next(ctx))
	matches(t, c.Close(ctx), nil)
	equal(t, g.calls.all(), []string{"release[1 2]"})
}

func TestCloseGivesUpAfterOneRetryPeriod(t *testing.T) {
	var g mockGroup
	c := g.start(t, ConsumerConfig{Subscription: "s"}, keyed(strings.Repeat("a", 100)))
	ctx := testContext(t)
	c.client.retryTimeout = time.Second
	first := must(c.Next(ctx))
	g.failures.Store(1 << 30)
	matches(t, first.Ack(), nil)
	for i := range 99 {
		// Each delay needs its own request.
		matches(t, must(c.Next(ctx)).Nack(time.Duration(i)*time.Second), nil)
	}
	var refusal *APIError
	equal(t, errors.As(c.Close(ctx), &refusal), true)
}

func TestOtherPrioritiesAndDelayedMessagesAreNotRevoked(t *testing.T) {
	first := &Delivery{Key: "a", Offset: 1}
	equal(t, (&Delivery{Key: "a", Offset: 2}).follows(first), true)
	for _, d := range []*Delivery{
		{Key: "a", Offset: 0},
		{Key: "a", Offset: 2, Partition: 1},
		{Key: "a", Offset: 2, Priority: 1},
		{Key: "a", Offset: 2, DeliverAt: time.Now()},
	} {
		equal(t, d.follows(first), false)
	}
}

// ageLeases makes the consumer's leases older, as if time had passed.
func ageLeases(c *Consumer, by time.Duration) {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	for d := range c.leases {
		d.received, d.deadline = d.received.Add(-by), d.deadline.Add(-by)
	}
}

// checkLeasesUntil makes the consumer check its leases until each has the given time left.
func checkLeasesUntil(t *testing.T, c *Consumer, left time.Duration) {
	t.Helper()
	eventually(t, "the check of the leases", func() bool {
		c.mutex.Lock()
		defer c.mutex.Unlock()
		c.adopted.broadcast()
		for d := range c.leases {
			if time.Until(d.deadline) < left {
				return false
			}
		}
		return true
	})
}

func TestLeasesAreExtendedUntilMaxLease(t *testing.T) {
	g := mockGroup{ackWait: 600}
	config := ConsumerConfig{MaxLease: 10 * time.Minute, MaxUnsettled: 2}
	c, ctx := g.start(t, config, keyed("ab"), []item{{id: "later"}}), testContext(t)
	must(c.Next(ctx))
	ageLeases(c, 6*time.Minute)
	checkLeasesUntil(t, c, 9*time.Minute)
	must(c.Next(ctx))

	// Past MaxLease, MaxUnsettled holds the next pull back until both leases have ended.
	ageLeases(c, 6*time.Minute)
	checkLeasesUntil(t, c, 0)
	short, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	_, err := c.Next(short)
	matches(t, err, context.DeadlineExceeded)

	ageLeases(c, 6*time.Minute)
	checkLeasesUntil(t, c, 0)
	equal(t, must(c.Next(ctx)).token, "later")
	equal(t, g.calls.all(), []string{"extend[0 1]"})
}

func TestRejectedExtensionReleasesBufferedMessage(t *testing.T) {
	g := mockGroup{ackWait: 6, expired: []string{"0", "1"}}
	c, ctx := g.start(t, ConsumerConfig{}, keyed("abc")), testContext(t)
	held := must(c.Next(ctx))
	eventually(t, "the release", g.called("release[1]"))
	equal(t, must(c.Next(ctx)).token, "2")
	matches(t, errors.Join(held.Ack(), c.Flush(ctx)), nil)
	matches(t, errors.Join(g.errs.all()...), ErrLeaseExpired)
}

func TestNackAndDeadLetterDropRevokedMessages(t *testing.T) {
	var g mockGroup
	c, ctx := g.start(t, ConsumerConfig{}, keyed("aabbc")), testContext(t)
	matches(t, must(c.Next(ctx)).Nack(0), nil)
	second := must(c.Next(ctx))
	equal(t, second.token, "2")
	matches(t, second.DeadLetter(), nil)
	equal(t, must(c.Next(ctx)).token, "4")
}

func TestMemberSendsHeartbeatsAndRejoins(t *testing.T) {
	g := mockGroup{sessionTimeout: 0.3}
	c, ctx := g.start(t, ConsumerConfig{}, keyed("ab"), []item{{id: "new"}}), testContext(t)
	must(c.Next(ctx))
	eventually(t, "a heartbeat", g.called("heartbeat[]"))
	g.removed.Store(1)
	eventually(t, "the loss", func() bool { _, lost := c.currentSession(); return lost })
	equal(t, must(c.Next(ctx)).token, "new")
	matches(t, c.Close(ctx), nil)
	equal(t, g.called("leave g~2")(), true)
	joins := g.joins.all()
	equal(t, joins[0] != "" && joins[0] == joins[1], true)
}

func TestDeletedSubscriptionIsAnError(t *testing.T) {
	var g mockGroup
	c := g.start(t, ConsumerConfig{Subscription: "s"})
	g.removed.Store(1)
	_, err := c.Next(testContext(t))
	matches(t, err, ErrNotFound)
	matches(t, c.Close(testContext(t)), nil)
	equal(t, len(g.joins.all()), 1)
}

func TestRunSurvivesAnOutageAndSettlesByResult(t *testing.T) {
	var g mockGroup
	c := g.start(t, ConsumerConfig{}, keyed("ab"))
	g.failures.Store(3)
	ctx, cancel := context.WithCancel(testContext(t))
	defer cancel()
	matches(t, c.Run(ctx, func(_ context.Context, d *Delivery) error {
		if d.Key == "a" {
			return errors.New("failed")
		}
		cancel()
		return nil
	}), context.Canceled)
	matches(t, c.Flush(testContext(t)), nil)
	equal(t, g.calls.all(), []string{"nack[0]2000ms", "ack[1]"})
}

func TestDecryptionErrorAffectsOneMessage(t *testing.T) {
	var g mockGroup
	ring := testRing("k1")
	sealed := string(must(ring.Encrypt([]byte("secret"), "a")))
	c, ctx := g.start(t, ConsumerConfig{Keyring: ring}, []item{
		{id: "0", key: "b", payload: sealed}, {id: "1", payload: "plain"},
		{id: "2", key: "a", payload: sealed},
	}), testContext(t)
	for _, reason := range []DecryptionReason{Tampered, NotEncrypted} {
		d := must(c.Next(ctx))
		payload, err := d.Payload()
		equal(t, payload, nil)
		equal(t, err.(*DecryptionError).Reason, reason)
		matches(t, d.Ack(), nil)
	}
	equal(t, string(must(must(c.Next(ctx)).Payload())), "secret")
}

func TestPullIsAPrefetchWhileAnotherMessageIsHeld(t *testing.T) {
	var g mockGroup
	c := g.start(t, ConsumerConfig{PullMessages: 1}, keyed("a"), keyed("b"), keyed("c"))
	ctx := testContext(t)
	matches(t, must(c.Next(ctx)).Ack(), nil)
	must(c.Next(ctx))
	must(c.Next(ctx))
	equal(t, g.prefetches.all(), []string{"", "", "true"})
}

func TestSeekSettlesAndReleasesFirst(t *testing.T) {
	var g mockGroup
	c, ctx := g.start(t, ConsumerConfig{}, keyed("ab"), keyed("c")), testContext(t)
	matches(t, must(c.Next(ctx)).Ack(), nil)
	matches(t, c.Seek(ctx, Position{To: "earliest"}), nil)
	equal(t, g.calls.all(), []string{"ack[0]", "release[1]", "/subscriptions/g/seek"})
	equal(t, must(c.Next(ctx)).Key, "c")
}

func TestWindowFollowsThePaceOfTheApplication(t *testing.T) {
	var w window
	for _, step := range []struct{ count, millis, want int }{
		{0, 0, 1}, {1, 0, 2}, {2, 1, 4}, {4, 1, 6}, {6, 190, 3}, {1, 900, 1}, {1, 0, 2}, {0, 1, 1},
	} {
		w.onResponse(step.count, time.Time{})
		now := w.received.Add(time.Duration(step.millis) * time.Millisecond)
		equal(t, w.resize(now, 6), step.want)
	}
}
