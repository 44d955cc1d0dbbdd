package sprawl

import (
	"context"
	"net/url"
	"slices"
	"time"
)

// SubscriptionSettings holds changes to a subscription or group. Fields with a zero value stay as
// they are. [ConsumerConfig] describes them.
type SubscriptionSettings struct {
	AckWait    time.Duration
	MaxDeliver int
	Backoff    []time.Duration // An empty, non-nil slice removes the backoff.
	Expires    time.Duration   // or Unlimited
	Filter     map[string]any  // An empty, non-nil map removes the filter.
}

// Position is the target of a seek.
type Position struct {
	// To is "earliest", "latest", an offset or an RFC 3339 time.
	To string `json:"to"`
	// Topic limits the seek to one topic.
	Topic string `json:"topic,omitempty"`
	// Partition limits the seek to one partition of the topic.
	Partition *int `json:"partition,omitempty"`
}

// UpdateSubscription changes only the given settings of a subscription or group.
func (c *Client) UpdateSubscription(
	ctx context.Context, id string, settings SubscriptionSettings,
) error {
	return c.updateSubscription(ctx, id, settings, nil)
}

// Seek restarts the delivery of a subscription or group at a position.
func (c *Client) Seek(ctx context.Context, id string, position Position) error {
	if id == "" || position.To == "" {
		return invalid("a seek needs an id and Position.To")
	}
	return c.call(ctx, "POST", subscriptionPath(id)+"/seek", position, nil)
}

// Update changes only the given settings of the subscription or group, and adopts them.
func (c *Consumer) Update(ctx context.Context, settings SubscriptionSettings) error {
	var updated deliverySettings
	if err := c.client.updateSubscription(ctx, c.name(), settings, &updated); err != nil {
		return err
	}
	return c.adopt(updated)
}

// Seek restarts the delivery of the subscription or the whole group at a position. It waits for
// the open pull and releases the buffer first, so that the next message is from that position.
func (c *Consumer) Seek(ctx context.Context, position Position) error {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	c.seeks++
	defer func() {
		c.seeks--
		c.changed.broadcast()
	}()
	if err := c.await(ctx, func() bool { return !c.pulling }); err != nil {
		return err
	}
	if c.closing {
		return ErrClosed
	}
	c.releaseBuffer()
	if err := c.drain(ctx); err != nil {
		return err
	}
	c.mutex.Unlock()
	defer c.mutex.Lock()
	return c.client.Seek(ctx, c.name(), position)
}

func (c *Client) updateSubscription(
	ctx context.Context, id string, settings SubscriptionSettings, out any,
) error {
	if id == "" {
		return invalid("the subscription id is empty")
	}
	if err := settings.validate(); err != nil {
		return err
	}
	fields := settings.fields()
	if settings.Backoff != nil && len(settings.Backoff) == 0 {
		fields["backoff"] = nil
	}
	if settings.Filter != nil && len(settings.Filter) == 0 {
		fields["filter"] = nil
	}
	return c.call(ctx, "PATCH", subscriptionPath(id), fields, out)
}

func (s SubscriptionSettings) validate() error {
	if s.AckWait < 0 || s.Expires < Unlimited || len(s.Backoff) > 0 && slices.Min(s.Backoff) < 0 {
		return invalid("durations must not be negative")
	}
	return nil
}

func (s SubscriptionSettings) fields() map[string]any {
	fields := map[string]any{}
	setField(fields, "max_deliver", s.MaxDeliver)
	setDuration(fields, "ack_wait", s.AckWait)
	setDuration(fields, "expires", s.Expires)
	if s.Filter != nil {
		fields["filter"] = s.Filter
	}
	if len(s.Backoff) > 0 {
		var backoff []string
		for _, delay := range s.Backoff {
			backoff = append(backoff, formatDuration(delay))
		}
		fields["backoff"] = backoff
	}
	return fields
}

func subscriptionPath(id string) string { return "/subscriptions/" + url.PathEscape(id) }
