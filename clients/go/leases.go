package sprawl

import (
	"context"
	"fmt"
	"slices"
	"time"
)

const (
	maxTokens        = 10_000 // The node's limit for one ack, nack or extend.
	settleLinger     = 5 * time.Millisecond
	minUpkeepTimeout = 2 * time.Second
)

// action is a kind of settlement. Consecutive settlements of one kind share a request.
type action struct {
	verb       string
	delay      string
	deadLetter bool
	reason     string // The error that a dead letter carries.
}

// release returns a message for immediate redelivery, without counting an attempt.
var release = action{verb: "release"}

type settlement struct {
	delivery *Delivery
	action   action
}

type tokenRequest struct {
	Tokens     []string `json:"tokens"`
	Delay      string   `json:"delay,omitempty"`
	DeadLetter bool     `json:"dead_letter,omitempty"`
	Error      string   `json:"error,omitempty"`
	By         string   `json:"by,omitempty"`
}

type tokenResponse struct{ Expired []string }

// settle queues the settlement of a message that was handed out. The caller holds the mutex.
func (c *Consumer) settle(d *Delivery, how action) error {
	switch {
	case d.settled:
		return ErrSettled
	case c.closed:
		return ErrClosed
	}
	c.enqueue(d, how)
	if how.verb != "ack" {
		c.dropSuccessors(d)
	}
	return nil
}

// releaseIf releases the selected messages of the buffer. The caller holds the mutex.
func (c *Consumer) releaseIf(selected func(*Delivery) bool) {
	c.buffer = slices.DeleteFunc(c.buffer, func(d *Delivery) bool {
		if selected(d) {
			c.enqueue(d, release)
		}
		return d.settled
	})
}

func (c *Consumer) releaseBuffer() { c.releaseIf(func(*Delivery) bool { return true }) }

// drain waits for the settlements that are queued now. The caller holds the mutex.
func (c *Consumer) drain(ctx context.Context) error {
	target := c.queuedCount
	return c.await(ctx, func() bool { return c.sentCount >= target })
}

// enqueue queues a settlement. The caller holds the mutex.
func (c *Consumer) enqueue(d *Delivery, how action) {
	d.settled = true
	c.settlements = append(c.settlements, settlement{d, how})
	c.queuedCount++
	c.changed.broadcast()
}

// dropSuccessors discards the buffered messages that a group revokes when d is nacked or times
// out. Handing them out would put them ahead of d's redelivery. The caller holds the mutex.
func (c *Consumer) dropSuccessors(d *Delivery) {
	if !c.isMember() {
		return
	}
	c.buffer = slices.DeleteFunc(c.buffer, func(other *Delivery) bool {
		revoked := other.received == d.received && other.follows(d)
		if revoked {
			delete(c.leases, other)
		}
		return revoked
	})
}

// settleLoop sends the settlements in the order in which the application made them.
func (c *Consumer) settleLoop(ctx context.Context) {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	for ctx.Err() == nil {
		if len(c.settlements) == 0 {
			if c.await(ctx, func() bool { return len(c.settlements) > 0 }) == nil && !c.urgent {
				c.mutex.Unlock()
				sleep(ctx, settleLinger)
				c.mutex.Lock()
			}
			continue
		}
		first := c.settlements[0]
		var tokens []string
		for _, next := range c.settlements[:min(len(c.settlements), maxTokens)] {
			if next.action != first.action || next.delivery.session != first.delivery.session {
				break
			}
			tokens = append(tokens, next.delivery.token)
		}
		c.mutex.Unlock()
		err := c.sendSettlement(ctx, first.delivery.session, first.action, tokens)
		c.mutex.Lock()
		if err != nil && ctx.Err() != nil {
			return // Close counts the settlements that are left.
		}
		count := len(tokens)
		if c.closed && retryable(err) {
			// Close waits for one retry period, and leaves the rest to redelivery.
			count = len(c.settlements)
		}
		for _, sent := range c.settlements[:count] {
			delete(c.leases, sent.delivery)
		}
		c.settlements = slices.Delete(c.settlements, 0, count)
		c.sentCount += uint64(count)
		if c.settleErr == nil {
			c.settleErr = err
		}
		c.changed.broadcast()
	}
}

func (c *Consumer) sendSettlement(
	ctx context.Context, s *session, how action, tokens []string,
) error {
	var out tokenResponse
	in := tokenRequest{
		Tokens: tokens, Delay: how.delay, DeadLetter: how.deadLetter, Error: how.reason,
	}
	err := c.client.call(ctx, "POST", s.path+"/"+how.verb, in, &out)
	if c.checkMembership(s, err) {
		out.Expired, err = tokens, nil
	}
	if err != nil {
		c.report(ctx, how.verb, err)
	} else if len(out.Expired) > 0 && how != release {
		c.report(ctx, how.verb, fmt.Errorf("%w for %d messages", ErrLeaseExpired, len(out.Expired)))
	}
	return err
}

// extendLoop checks the leases six times per ack wait, and extends those with less than two
// thirds left. A failed request is thus repeated, on the next node, before the leases end.
func (c *Consumer) extendLoop(ctx context.Context) {
	for ctx.Err() == nil {
		s, ackWait, due := c.awaitDueLeases(ctx)
		if len(due) == 0 {
			continue
		}
		if err := c.extend(ctx, s, ackWait, due); err != nil {
			c.checkMembership(s, err)
			c.report(ctx, "extend", err)
			sleep(ctx, retryAfter(err)-ackWait/6)
		}
	}
}

// awaitDueLeases waits for the next check, gives up the leases that have ended or reached MaxLease,
// and returns those to extend.
func (c *Consumer) awaitDueLeases(ctx context.Context) (*session, time.Duration, []*Delivery) {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	tick, cancel := context.WithTimeout(ctx, c.ackWait/6)
	defer cancel()
	_ = c.adopted.wait(tick, &c.mutex) // New settings may bring shorter leases.
	now := time.Now()
	c.forgetEnded(now)
	c.releaseIf(func(d *Delivery) bool { return now.Sub(d.received) >= c.config.MaxLease })
	var due []*Delivery
	for d := range c.leases {
		if !d.unextendable && now.Sub(d.received) < c.config.MaxLease &&
			d.deadline.Sub(now) < c.ackWait*2/3 {
			due = append(due, d)
		}
	}
	return c.session, c.ackWait, due
}

// forgetEnded stops tracking the messages whose lease has ended, because the node delivers them
// again. The caller holds the mutex.
func (c *Consumer) forgetEnded(now time.Time) {
	for d := range c.leases {
		if now.After(d.deadline) {
			delete(c.leases, d)
			c.buffer = slices.DeleteFunc(c.buffer, func(other *Delivery) bool { return other == d })
			if !d.settled {
				c.dropSuccessors(d)
			}
			c.changed.broadcast()
		}
	}
}

func (c *Consumer) extend(
	ctx context.Context, s *session, ackWait time.Duration, due []*Delivery,
) error {
	in := tokenRequest{By: formatDuration(ackWait)}
	for _, d := range due {
		in.Tokens = append(in.Tokens, d.token)
	}
	req, err := jsonRequest("POST", s.path+"/extend", in)
	if err != nil {
		return err
	}
	req.timeout = c.upkeepTimeout(ackWait)
	deadline := time.Now().Add(ackWait)
	body, err := c.client.attempt(ctx, req)
	if err != nil {
		return err
	}
	var out tokenResponse
	if err := decodeJSON(body, &out); err != nil {
		return err
	}
	rejected := map[string]bool{}
	for _, token := range out.Expired {
		rejected[token] = true
	}
	c.mutex.Lock()
	defer c.mutex.Unlock()
	for _, d := range due {
		if d.unextendable = rejected[d.token]; !d.unextendable {
			d.deadline = deadline
		}
	}
	// A rejected lease has ended, or its partition is moving to another member, which waits until
	// the message is settled.
	c.releaseIf(func(d *Delivery) bool { return d.unextendable })
	return nil
}

// upkeepTimeout limits a heartbeat or an extension, to leave time for another node.
func (c *Consumer) upkeepTimeout(period time.Duration) time.Duration {
	return min(c.client.requestTimeout, max(period/5, minUpkeepTimeout))
}
