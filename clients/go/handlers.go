package sprawl

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"
)

const (
	defaultRetryDelay    = 2 * time.Second
	defaultMaxRetryDelay = 5 * time.Minute
	retryDelayFactor     = 4
	maxConcurrency       = 1_000
	// pauseFailures is the number of consecutive failures from which each pauses the handlers.
	pauseFailures = 10
)

// handlerKey is the context key of the delivery that a consumer's handler has.
type handlerKey struct{ consumer *Consumer }

// Run calls a handler for each message, up to Concurrency at once. Messages of one topic and key
// run one at a time. Unless the handler settles the message, Run acks it if the handler returns
// nil. Otherwise it logs the error, and the message is retried after RetryDelay. An error after
// the context has ended counts no attempt.
//
// Run waits for its handlers, and returns nil after Close, or the error of [Consumer.Next].
func (c *Consumer) Run(ctx context.Context, handler func(context.Context, *Delivery) error) error {
	handling, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(c.abandoned, cancel)()
	var handlers sync.WaitGroup
	defer handlers.Wait()
	slots := make(chan struct{}, c.config.Concurrency)
	for {
		slots <- struct{}{}
		d, err := c.take(ctx, true)
		if errors.Is(err, ErrClosed) {
			return nil
		} else if err != nil {
			return err
		}
		work := func() {
			defer func() { <-slots }()
			c.handle(handling, handler, d)
		}
		if c.config.Concurrency == 1 {
			work() // On the caller's goroutine, which can then recover from a panic.
		} else {
			handlers.Go(work)
		}
	}
}

func (c *Consumer) handle(
	ctx context.Context, handler func(context.Context, *Delivery) error, d *Delivery,
) {
	// The handler may change the fields of the delivery.
	key := orderingKey{d.Topic, d.Key}
	succeeded := false // Stays false in a panic.
	reason := ""
	defer func() {
		c.mutex.Lock()
		defer c.mutex.Unlock()
		how := release
		if succeeded {
			how, c.failures, c.pausedUntil = action{verb: "ack"}, 0, time.Time{}
		} else if ctx.Err() == nil {
			how = c.recordFailure(d.Attempt)
			how.reason = reason
		}
		// Settling fails only if the handler has settled the message or the consumer is closed.
		_ = c.settle(d, how)
		delete(c.running, d)
		delete(c.busyKeys, key)
		c.changed.broadcast()
	}()
	err := handler(context.WithValue(ctx, handlerKey{c}, d), d)
	if succeeded = err == nil; !succeeded {
		if c.config.Keyring == nil { // The error may quote a decrypted payload.
			reason = errorText(err)
		}
		c.report(ctx, "handler", fmt.Errorf("%v: %w", d, err))
	}
}

// recordFailure returns the settlement of a failed attempt. The caller holds the mutex.
func (c *Consumer) recordFailure(attempt int) action {
	delay := c.config.RetryDelay
	if c.hasBackoff || delay < 0 {
		return action{verb: "nack"}
	}
	// If everything fails, the cause is not the messages, and the backlog keeps its attempts.
	if c.failures++; c.failures >= pauseFailures {
		c.pausedUntil = time.Now().Add(delay)
	}
	for ; attempt > 1 && delay < c.config.MaxRetryDelay; attempt-- {
		delay *= retryDelayFactor
	}
	return action{verb: "nack", delay: formatDuration(min(delay, c.config.MaxRetryDelay))}
}
