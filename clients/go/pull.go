package sprawl

import (
	"context"
	"fmt"
	"net/http"
	"time"
)

// maxSettleWait is the longest time for which a pull waits for the settlement of a lone message.
const maxSettleWait = time.Second

// maxBufferWait is the time after which a busy consumer gives its prefetched messages back.
const maxBufferWait = 250 * time.Millisecond

// pullLoop pulls while Next or Run waits. It has its own context, so that a caller that stops
// waiting does not abandon leased messages.
func (c *Consumer) pullLoop(ctx context.Context) {
	for failures := 0; ; {
		limit, prefetch := c.awaitDemand(ctx)
		if limit == 0 {
			return
		}
		retry, err := c.pull(ctx, limit, prefetch)
		c.mutex.Lock()
		c.pulling = false
		if !retry {
			c.pullErr = err
		}
		c.changed.broadcast()
		c.mutex.Unlock()
		if err == nil {
			failures = 0
			continue
		}
		if retry {
			c.report(ctx, "pull", err)
		}
		failures++
		sleep(ctx, retryDelay(failures, err))
	}
}

// awaitDemand returns the number of messages to pull, or zero once the consumer is closed.
// A prefetch is a pull whose messages may wait behind others, so that a crash is not their fault.
func (c *Consumer) awaitDemand(ctx context.Context) (limit int, prefetch bool) {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	// The context ends only after closing is set.
	due := func() bool { limit = c.demand(); return c.closing || limit > 0 }
	for len(c.buffer) > 0 && !c.giveBackAt.IsZero() && !due() {
		if c.awaitFor(ctx, time.Until(c.giveBackAt), due) != nil {
			c.giveBack()
		}
	}
	_ = c.await(ctx, due)
	// A group withholds a key while an earlier pull has it. A caller of Next that collects several
	// messages of a key before it acks needs them in one pull.
	if !c.isMember() || c.waiters == 0 {
		limit = min(limit, c.window.resize(time.Now(), c.config.PullMessages))
	}
	c.pulling = true
	if target := c.queuedCount; c.urgent {
		sent := func() bool { return c.closing || c.sentCount >= target }
		_ = c.awaitFor(ctx, maxSettleWait, sent)
	}
	if c.closing {
		c.pulling = false
		c.changed.broadcast()
		return 0, false
	}
	for d := range c.leases {
		if !d.settled {
			return limit, true
		}
	}
	return limit, limit > 1
}

// giveBack releases the buffer to the other consumers if the application is busy, and otherwise
// sets a later time for that. The caller holds the mutex.
func (c *Consumer) giveBack() {
	c.giveBackAt = time.Now().Add(maxBufferWait)
	handlerFree := c.dispatchers > 0 && c.pausedUntil.IsZero()
	if len(c.buffer) > 0 && c.waiters == 0 && !handlerFree {
		c.releaseBuffer()
		c.window = window{}
		c.urgent = true
	}
}

// demand returns the room for messages if a waiting call needs a pull. The caller holds the mutex.
func (c *Consumer) demand() int {
	needed := c.waiters > 0 && len(c.buffer) == 0 ||
		c.dispatchers > 0 && c.pausedUntil.IsZero() && c.firstFor(true) < 0
	if !needed || c.seeks > 0 || c.pullErr != nil {
		return 0
	}
	return min(c.config.MaxUnsettled-len(c.leases), c.config.PullMessages-len(c.buffer))
}

// pull rejoins the group if necessary, and makes one long poll.
func (c *Consumer) pull(ctx context.Context, limit int, prefetch bool) (retry bool, err error) {
	s, lost := c.currentSession()
	if lost {
		if s, err = c.join(ctx); err != nil {
			return retryable(err), err
		}
		c.mutex.Lock()
		c.session = s
		c.mutex.Unlock()
	}
	wait := c.config.PollWait
	req := request{
		method:  "GET",
		path:    fmt.Sprintf("%s/messages?max=%d&wait=%s", s.path, limit, formatDuration(wait)),
		binary:  true,
		timeout: wait + c.client.requestTimeout,
	}
	if prefetch {
		req.header = http.Header{"Sprawl-Prefetch": {"true"}}
	}
	body, err := c.client.attempt(ctx, req)
	c.client.logOutage(ctx, err)
	if err != nil {
		return c.checkMembership(s, err) || retryable(err), err
	}
	deliveries, err := decodePull(body)
	if err != nil {
		return false, err
	}
	now := time.Now()
	for _, d := range deliveries {
		d.consumer, d.session, d.received = c, s, now
		if c.config.Keyring != nil {
			d.decrypt(c.config.Keyring, c.config.AllowPlaintext)
		}
	}
	c.mutex.Lock()
	defer c.mutex.Unlock()
	if !s.lost {
		for _, d := range deliveries {
			d.deadline, c.leases[d] = now.Add(c.ackWait), struct{}{}
		}
		c.buffer = append(c.buffer, deliveries...)
		c.window.onResponse(len(deliveries), now)
		c.urgent = len(deliveries) == 1
		c.giveBackAt = time.Time{}
		// No other member could take the messages of this member's partitions.
		if prefetch && !c.isMember() {
			c.giveBackAt = now.Add(maxBufferWait)
		}
	}
	return false, nil
}
