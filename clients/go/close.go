package sprawl

import (
	"context"
	"errors"
	"slices"
	"time"
)

// maxLastPullWait is the longest time for which Close waits for an open pull.
const maxLastPullWait = 3 * time.Second

// Close releases the messages that were not handed out, waits for the handlers, sends the queued
// settlements, and leaves the group. Unsettled messages are delivered again. A subscription
// continues to exist.
//
// Its deadline is the client's CloseTimeout or the end of the context. It cancels the handlers
// after three quarters of that time, and reports unfinished work as a [*CloseError]. A handler
// that calls Close must pass its own context, or settle its message first.
func (c *Consumer) Close(ctx context.Context) error {
	c.closeOnce.Do(func() {
		ctx, cancel := context.WithTimeout(ctx, c.client.closeTimeout)
		defer cancel()
		unfinished := c.stopReceiving(ctx)
		if len(unfinished) > 0 {
			if ctx.Value(handlerKey{c}) == nil {
				c.abandon()
			} else {
				defer c.abandon() // It also cancels the context of this call.
			}
		}
		c.closeErr = c.finish(ctx, unfinished)
	})
	return c.closeErr
}

// stopReceiving ends the pulls, and waits for the handlers. It returns the messages of those that
// did not finish.
func (c *Consumer) stopReceiving(ctx context.Context) (unfinished []*Delivery) {
	deadline, _ := ctx.Deadline()
	handlers, cancel := context.WithTimeout(ctx, time.Until(deadline)/4*3)
	defer cancel()

	c.mutex.Lock()
	defer c.mutex.Unlock()
	c.closing = true
	c.changed.broadcast()
	// A cancelled pull may leave messages leased. Only leaving a group releases those.
	if !c.isMember() {
		limit := min(maxLastPullWait, time.Until(deadline)/2)
		_ = c.awaitFor(ctx, limit, func() bool { return !c.pulling })
		c.releaseBuffer()
	}
	c.stopPulling()
	caller, _ := ctx.Value(handlerKey{c}).(*Delivery)
	_ = c.await(handlers, func() bool {
		unfinished = nil
		for d := range c.running {
			if !d.settled && d != caller {
				unfinished = append(unfinished, d)
			}
		}
		return len(unfinished) == 0
	})
	if !c.isMember() {
		for d := range c.running {
			_ = c.settle(d, release) // Fails if the handler has settled it.
		}
	}
	c.buffer, c.closed = nil, true
	return unfinished
}

// finish sends the last settlements, stops the goroutines, and leaves the group.
func (c *Consumer) finish(ctx context.Context, unfinished []*Delivery) error {
	err := c.Flush(ctx)
	c.stop()
	c.workers.Wait()

	c.mutex.Lock()
	unsettled := len(unfinished)
	for _, unsent := range c.settlements {
		if !slices.Contains(unfinished, unsent.delivery) {
			unsettled++
		}
	}
	if len(c.settlements) > 0 {
		c.settleErr = ErrClosed // For a concurrent Flush.
	}
	c.sentCount, c.settlements = c.queuedCount, nil
	c.changed.broadcast()
	c.mutex.Unlock()
	if s, lost := c.currentSession(); !lost {
		err = errors.Join(err, c.leave(ctx, s))
	}
	if unsettled == 0 {
		return err
	}
	if err == nil {
		err = context.DeadlineExceeded
	}
	return &CloseError{Unsettled: unsettled, Err: err}
}
