package sprawl

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"
)

var errDatabase = errors.New("no database")

// run starts Run. The result waits for the handler of a token, and returns a channel for the
// handler's result.
func run(t *testing.T, ctx context.Context, c *Consumer) func(token string) chan<- error {
	type call struct {
		token  string
		result chan error
	}
	var calls record[call]
	go c.Run(ctx, func(ctx context.Context, d *Delivery) error {
		result := make(chan error, 1)
		calls.add(call{d.token, result})
		select {
		case err := <-result:
			return err
		case <-ctx.Done():
			return ctx.Err()
		}
	})
	return func(token string) (result chan<- error) {
		eventually(t, "handler "+token, func() bool {
			for _, call := range calls.all() {
				if call.token == token {
					result = call.result
				}
			}
			return result != nil
		})
		return result
	}
}

func TestRetryDelayGrowsUntilTheSubscriptionHasABackoff(t *testing.T) {
	var g mockGroup
	c := g.start(t, ConsumerConfig{})
	for attempt, want := range map[int]string{1: "2000ms", 3: "32000ms", 10_000: "300000ms"} {
		equal(t, c.recordFailure(attempt).delay, want)
	}
	settings := SubscriptionSettings{Backoff: []time.Duration{time.Second}}
	matches(t, c.Update(testContext(t), settings), nil)
	equal(t, c.recordFailure(1), action{verb: "nack"})
}

func TestRepeatedFailuresPauseTheHandlers(t *testing.T) {
	var g mockGroup
	config := ConsumerConfig{Subscription: "s", RetryDelay: time.Hour}
	c, ctx := g.start(t, config, keyed("abcdefghijk")), testContext(t)
	go c.Run(ctx, func(context.Context, *Delivery) error { return errDatabase })
	eventually(t, "ten nacks", func() bool {
		return strings.Contains(strings.Join(g.calls.all(), ""), "9]")
	})
	matches(t, c.Close(ctx), nil)
	equal(t, g.called("release[10]")(), true)
	matches(t, g.errs.all()[0], errDatabase)
}

func TestConcurrentHandlersKeepKeyOrderAcrossAFailure(t *testing.T) {
	var g mockGroup
	c := g.start(t, ConsumerConfig{Concurrency: 2}, keyed("aabbc"))
	// A handler for message 1 would keep its slot, and starve one of the others.
	started := run(t, testContext(t), c)
	started("2") <- nil
	started("3")
	started("0") <- errDatabase
	started("4")
}

func TestCancelledHandlerReleasesItsMessage(t *testing.T) {
	var g mockGroup
	c := g.start(t, ConsumerConfig{Subscription: "s"}, keyed("a"))
	ctx, cancel := context.WithCancel(testContext(t))
	run(t, ctx, c)("0")
	cancel()
	matches(t, c.Close(testContext(t)), nil)
	equal(t, g.calls.all(), []string{"release[0]"})
}

func TestCloseCountsAStuckHandlerAndUnsentSettlements(t *testing.T) {
	var g mockGroup
	c, ctx := g.start(t, ConsumerConfig{Subscription: "s"}, keyed("abc")), testContext(t)
	c.client.closeTimeout = 50 * time.Millisecond
	started := run(t, ctx, c)
	first := started("0")
	g.failures.Store(1 << 30)
	first <- nil
	started("1")
	equal(t, c.Close(ctx).(*CloseError).Unsettled, 3)
}

func TestHandlerCanCloseItsConsumer(t *testing.T) {
	var g mockGroup
	c := g.start(t, ConsumerConfig{Subscription: "s"}, keyed("a"))
	handler := func(ctx context.Context, _ *Delivery) error { return c.Close(ctx) }
	matches(t, errors.Join(c.Run(testContext(t), handler), c.Close(testContext(t))), nil)
	equal(t, g.calls.all(), []string{"release[0]"})
}
