package sprawl

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"
)

// session is a subscription, or one membership of a group.
type session struct {
	path    string
	timeout time.Duration // Zero for a subscription.
	lost    bool          // Guarded by the consumer's mutex.
}

// deliverySettings is the part of a subscription's description that the consumer depends on.
type deliverySettings struct {
	AckWait float64 `json:"ack_wait"`
	Backoff []float64
}

// subscribeBody returns the request that creates the subscription or joins the group.
func subscribeBody(config ConsumerConfig) (map[string]any, error) {
	fields := config.settings().fields()
	setField(fields, "id", config.Subscription)
	setField(fields, "group", config.Group)
	setField(fields, "from", config.From)
	setDuration(fields, "session_timeout", config.SessionTimeout)
	if len(config.Topics) > 0 {
		fields["topics"] = config.Topics
	}
	if config.Group != "" {
		// With an instance id, a retried join replaces the member that a lost response left
		// behind, which would otherwise hold partitions until its session expired.
		fields["instance_id"] = cmp.Or(config.InstanceID, "go-"+randomID())
	}
	return fields, nil
}

// join subscribes, and reads the settings in effect, which may differ from the requested ones.
func (c *Consumer) join(ctx context.Context) (*session, error) {
	joined := struct {
		ID             string
		Ignored        []string
		SessionTimeout float64 `json:"session_timeout"`
	}{ID: c.config.Subscription}
	if c.isMember() || len(c.config.Topics) > 0 {
		if err := c.client.call(ctx, "POST", "/subscribe", c.subscribe, &joined); err != nil {
			return nil, err
		}
	}
	if len(joined.Ignored) > 0 {
		c.client.log().Warn("sprawl: the group ignored settings; set UpdateExisting to apply them",
			"group", c.config.Group, "settings", joined.Ignored)
	}
	s := &session{
		path:    subscriptionPath(joined.ID),
		timeout: fromSeconds(joined.SessionTimeout),
	}
	var settings deliverySettings
	err := c.client.call(ctx, "GET", s.path, nil, &settings)
	if err == nil {
		err = c.adopt(settings)
	}
	if err == nil && c.isMember() && s.timeout <= 0 {
		err = fmt.Errorf("%w: session_timeout is missing", ErrProtocol)
	}
	if err != nil {
		cleanup, cancel := context.WithTimeout(context.WithoutCancel(ctx), minUpkeepTimeout)
		defer cancel()
		_ = c.leave(cleanup, s) // If this fails too, the session expires.
		return nil, err
	}
	return s, nil
}

func (c *Consumer) adopt(settings deliverySettings) error {
	ackWait := fromSeconds(settings.AckWait)
	if ackWait <= 0 {
		return fmt.Errorf("%w: ack_wait is missing", ErrProtocol)
	}
	c.mutex.Lock()
	defer c.mutex.Unlock()
	c.ackWait, c.hasBackoff = ackWait, len(settings.Backoff) > 0
	c.adopted.broadcast()
	return nil
}

func (c *Consumer) leave(ctx context.Context, s *session) error {
	if !c.isMember() {
		return nil
	}
	if err := c.client.call(ctx, "DELETE", s.path, nil, nil); !errors.Is(err, ErrNotFound) {
		return err
	}
	return nil
}

func (c *Consumer) name() string { return cmp.Or(c.config.Group, c.config.Subscription) }

func (c *Consumer) isMember() bool { return c.config.Group != "" }

func (c *Consumer) currentSession() (s *session, lost bool) {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	return c.session, c.session.lost
}

// checkMembership reports whether an error ends a membership. If so, it discards the buffered
// messages, which the group delivers again, and makes the next pull rejoin.
func (c *Consumer) checkMembership(s *session, err error) (lost bool) {
	if !c.isMember() || !errors.Is(err, ErrNotFound) {
		return false
	}
	c.mutex.Lock()
	defer c.mutex.Unlock()
	if !s.lost {
		s.lost = true
		c.buffer = nil
		clear(c.leases)
		c.changed.broadcast()
	}
	return true
}

// heartbeatLoop keeps the membership alive while the application makes no requests.
func (c *Consumer) heartbeatLoop(ctx context.Context) {
	s, _ := c.currentSession()
	for wait := s.timeout / 3; sleep(ctx, wait); {
		s, lost := c.currentSession()
		wait = s.timeout / 3
		if lost {
			continue
		}
		req := request{method: "POST", path: s.path + "/heartbeat"}
		req.timeout = c.upkeepTimeout(s.timeout)
		if _, err := c.client.attempt(ctx, req); err != nil {
			c.checkMembership(s, err)
			c.report(ctx, "heartbeat", err)
			wait = max(s.timeout/10, retryAfter(err))
		}
	}
}
