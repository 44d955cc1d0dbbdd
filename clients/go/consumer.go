package sprawl

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"sync"
	"time"
)

const (
	defaultPullMessages = 100
	maxPullMessages     = 1_000
	defaultMaxUnsettled = 1_000
	defaultMaxLease     = time.Hour
	defaultPollWait     = 2 * time.Second
	minPollWait         = 10 * time.Millisecond
	maxPollWait         = 30 * time.Second
)

// ConsumerConfig configures a [Consumer]. Set either Subscription or Group.
type ConsumerConfig struct {
	// Subscription names a subscription, whose consumers share its messages.
	Subscription string
	// Group names a consumer group, whose members divide the partitions and keep keys in order.
	Group string
	// Topics lists topic names and patterns. Without it, the subscription or group must exist.
	Topics []string

	// From is the start position at creation: "latest" (the default), "earliest", an offset or
	// an RFC 3339 time.
	From string
	// AckWait is the length of a lease. Default: 30 s.
	AckWait time.Duration
	// MaxDeliver is the number of deliveries before a message is dead-lettered. Default: 5.
	MaxDeliver int
	// Backoff lists the delays before the second delivery, the third, and so on.
	Backoff []time.Duration
	// Expires is the idle time after which the node deletes the subscription or group, or
	// [Unlimited]. Default: never, or 7 days if the node generates the id.
	Expires time.Duration
	// Filter is a filter of the HTTP API, such as {"headers": {"region": "eu"}}.
	Filter map[string]any

	// InstanceID makes a member replace the one of that name, and take over its partitions.
	InstanceID string
	// SessionTimeout is the time after which a group removes an unresponsive member.
	SessionTimeout time.Duration

	// PullMessages limits the messages of one pull. Default: 100. Maximum: 1,000. A slow consumer
	// pulls fewer.
	PullMessages int
	// MaxUnsettled is the number of leased messages at which the consumer stops pulling.
	// Default: 1,000. Maximum: 10,000.
	MaxUnsettled int
	// MaxLease is the time after receipt at which lease extension stops. Default: 1 hour.
	MaxLease time.Duration
	// Keyring decrypts the payloads.
	Keyring *Keyring
	// AllowPlaintext accepts unencrypted payloads and tombstones despite a keyring.
	AllowPlaintext bool
	// OnError receives the errors of handlers and background requests, instead of the client's
	// Logger. It may be called concurrently, and must not block or call Flush or Close.
	OnError func(error)

	// UpdateExisting applies AckWait, MaxDeliver, Backoff, Expires and Filter, where set, to an
	// existing subscription or group. Otherwise a subscription rejects other values, and a group
	// ignores them.
	UpdateExisting bool
	// Concurrency limits the handlers that Run calls at once. Default: 1. Maximum: 1,000.
	Concurrency int
	// RetryDelay is the delay after a message's first failure in Run, which grows fourfold with
	// each attempt. Default: 2 s. A negative value retries at once. A Backoff takes precedence.
	RetryDelay time.Duration
	// MaxRetryDelay limits that growth. Default: 5 minutes. Maximum: 7 days.
	MaxRetryDelay time.Duration
	// PollWait is the wait of a long poll, from 10 ms to 30 s. Default: 2 s.
	PollWait time.Duration
}

// Consumer receives the messages of a subscription, or of one member of a group.
type Consumer struct {
	client      *Client
	config      ConsumerConfig
	subscribe   map[string]any
	stopPulling context.CancelFunc
	stop        context.CancelFunc
	abandoned   context.Context // Ends when Close gives up on the handlers.
	abandon     context.CancelFunc
	workers     sync.WaitGroup
	closeOnce   sync.Once
	closeErr    error

	mutex       sync.Mutex // Guards the fields below.
	changed     condition
	session     *session
	ackWait     time.Duration
	hasBackoff  bool
	adopted     condition              // Signals a change of the two settings above.
	waiters     int                    // Calls of Next that wait for a message.
	buffer      []*Delivery            // Received, and not yet handed out.
	leases      map[*Delivery]struct{} // Received, and not yet settled on the node.
	settlements []settlement
	queuedCount uint64
	sentCount   uint64
	pullErr     error
	settleErr   error
	closing     bool // No message is handed out, but those that were can still be settled.
	closed      bool

	window  window
	pulling bool
	seeks   int // Calls of Seek, which hold back pulls.
	// urgent is set if the last pull had one message, which a crash would cost an attempt. Its
	// settlement then precedes the next pull, whose message may cause one. It is also set after
	// messages are given back, so that the next pull does not overtake them.
	urgent bool
	// giveBackAt is the time from which a busy consumer releases its buffer; zero if it never does.
	giveBackAt time.Time

	dispatchers int // Calls of Run that wait for a message.
	running     map[*Delivery]struct{}
	busyKeys    map[orderingKey]bool
	failures    int       // Consecutive failures of handlers.
	pausedUntil time.Time // Zero unless the handlers are paused.
}

// Subscribe creates or attaches to a subscription, or joins a group. The context covers only this
// call. Call [Consumer.Close] to stop the consumer.
func (c *Client) Subscribe(ctx context.Context, config ConsumerConfig) (*Consumer, error) {
	config.PullMessages = cmp.Or(config.PullMessages, defaultPullMessages)
	config.MaxUnsettled = cmp.Or(config.MaxUnsettled, defaultMaxUnsettled)
	config.MaxLease = cmp.Or(config.MaxLease, defaultMaxLease)
	config.Concurrency = cmp.Or(config.Concurrency, 1)
	config.RetryDelay = cmp.Or(config.RetryDelay, defaultRetryDelay)
	config.MaxRetryDelay = cmp.Or(config.MaxRetryDelay, defaultMaxRetryDelay)
	config.PollWait = cmp.Or(config.PollWait, defaultPollWait)
	err := config.validate()
	if err != nil {
		return nil, err
	}
	consumer := &Consumer{
		client: c, config: config, leases: map[*Delivery]struct{}{},
		running: map[*Delivery]struct{}{}, busyKeys: map[orderingKey]bool{},
	}
	if settings := config.settings(); config.UpdateExisting && len(settings.fields()) > 0 {
		err := c.UpdateSubscription(ctx, consumer.name(), settings)
		if err != nil && !errors.Is(err, ErrNotFound) {
			return nil, err
		}
	}
	if consumer.subscribe, err = subscribeBody(config); err != nil {
		return nil, err
	}
	if consumer.session, err = consumer.join(ctx); err != nil {
		return nil, err
	}
	running, stop := context.WithCancel(context.Background())
	pulling, stopPulling := context.WithCancel(running)
	consumer.stop, consumer.stopPulling = stop, stopPulling
	consumer.abandoned, consumer.abandon = context.WithCancel(context.Background())
	consumer.workers.Go(func() { consumer.pullLoop(pulling) })
	consumer.workers.Go(func() { consumer.settleLoop(running) })
	consumer.workers.Go(func() { consumer.extendLoop(running) })
	if consumer.isMember() {
		consumer.workers.Go(func() { consumer.heartbeatLoop(running) })
	}
	return consumer, nil
}

// Next waits for a message. It retries outages until the context ends, and returns other errors,
// such as a deleted subscription. After Close, it returns [ErrClosed].
func (c *Consumer) Next(ctx context.Context) (*Delivery, error) { return c.take(ctx, false) }

// Messages iterates over [Consumer.Next]. It ends after Close, or after yielding an error.
func (c *Consumer) Messages(ctx context.Context) iter.Seq2[*Delivery, error] {
	return func(yield func(*Delivery, error) bool) {
		for {
			d, err := c.Next(ctx)
			if errors.Is(err, ErrClosed) || !yield(d, err) || err != nil {
				return
			}
		}
	}
}

// Flush waits until the queued settlements are sent. It returns the first request that failed
// since the previous Flush, or the context's error. Late settlements go to OnError instead.
func (c *Consumer) Flush(ctx context.Context) error {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	if err := c.drain(ctx); err != nil {
		return err
	}
	err := c.settleErr
	c.settleErr = nil
	return err
}

// take waits for a message, for Next or for a handler.
func (c *Consumer) take(ctx context.Context, forHandler bool) (*Delivery, error) {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	waiting := &c.waiters
	if forHandler {
		waiting = &c.dispatchers
	}
	*waiting++
	defer func() { *waiting-- }()
	for announced := false; ; {
		switch index := c.firstFor(forHandler); {
		case c.closing:
			return nil, ErrClosed
		case ctx.Err() != nil:
			return nil, ctx.Err()
		case index >= 0 && time.Now().After(c.buffer[index].deadline):
			c.forgetEnded(time.Now())
		case index >= 0:
			return c.handOut(index, forHandler), nil
		case c.pullErr != nil:
			err := c.pullErr
			c.pullErr = nil
			c.changed.broadcast()
			return nil, err
		case forHandler && !c.pausedUntil.IsZero():
			end := c.pausedUntil
			_ = c.awaitFor(ctx, time.Until(end), func() bool {
				return c.closing || c.pausedUntil != end
			})
			if !time.Now().Before(c.pausedUntil) {
				c.pausedUntil, announced = time.Time{}, false
			}
		case !announced:
			announced = true
			c.changed.broadcast()
		default:
			_ = c.changed.wait(ctx, &c.mutex) // The next round checks the context.
		}
	}
}

// firstFor returns the index of the first message that Next or a handler may have, or -1. The
// caller holds the mutex.
func (c *Consumer) firstFor(handler bool) int {
	if handler && !c.pausedUntil.IsZero() {
		return -1
	}
	return slices.IndexFunc(c.buffer, func(d *Delivery) bool {
		return !handler || d.Key == "" || !c.busyKeys[orderingKey{d.Topic, d.Key}]
	})
}

// handOut removes a message from the buffer. The caller holds the mutex.
func (c *Consumer) handOut(index int, toHandler bool) *Delivery {
	d := c.buffer[index]
	c.buffer = slices.Delete(c.buffer, index, index+1)
	if toHandler {
		c.running[d], c.busyKeys[orderingKey{d.Topic, d.Key}] = struct{}{}, true
	}
	if c.waiters+c.dispatchers > 1 {
		c.changed.broadcast() // The others may need a pull.
	}
	return d
}

// await waits until done holds or the context ends. The caller holds the mutex.
func (c *Consumer) await(ctx context.Context, done func() bool) error {
	for !done() {
		if err := c.changed.wait(ctx, &c.mutex); err != nil && !done() {
			return err
		}
	}
	return nil
}

func (c *Consumer) awaitFor(ctx context.Context, limit time.Duration, done func() bool) error {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	return c.await(ctx, done)
}

// report passes an error to OnError, or else to the log.
func (c *Consumer) report(ctx context.Context, operation string, err error) {
	switch {
	case ctx.Err() != nil:
	case c.config.OnError != nil:
		c.config.OnError(fmt.Errorf("%s: %w", operation, err))
	case operation != "handler" && retryable(err):
		c.client.logOutage(ctx, err)
	default:
		c.client.log().Warn("sprawl: "+operation+" failed", "subscription", c.name(), "error", err)
	}
}

func (config *ConsumerConfig) settings() SubscriptionSettings {
	return SubscriptionSettings{
		config.AckWait, config.MaxDeliver, config.Backoff, config.Expires, config.Filter,
	}
}

func (config *ConsumerConfig) validate() error {
	switch {
	case (config.Subscription == "") == (config.Group == ""):
		return invalid("set either Subscription or Group")
	case config.Group == "" && (config.InstanceID != "" || config.SessionTimeout != 0):
		return invalid("InstanceID and SessionTimeout require Group")
	case config.PullMessages < 0 || config.PullMessages > maxPullMessages:
		return invalid("PullMessages must be 1 to %d", maxPullMessages)
	case config.MaxUnsettled < 0 || config.MaxUnsettled > maxTokens:
		return invalid("MaxUnsettled must be 1 to %d", maxTokens)
	case config.Concurrency < 0 || config.Concurrency > maxConcurrency:
		return invalid("Concurrency must be 1 to %d", maxConcurrency)
	case config.PollWait < minPollWait || config.PollWait > maxPollWait:
		return invalid("PollWait must be %v to %v", minPollWait, maxPollWait)
	case max(config.RetryDelay, config.MaxRetryDelay) > maxNackDelay:
		return invalid("RetryDelay and MaxRetryDelay must be at most %v", maxNackDelay)
	case min(config.SessionTimeout, config.MaxLease, config.MaxRetryDelay) < 0:
		return invalid("durations must not be negative")
	case config.Keyring.isEmpty():
		return invalid("Keyring has no keys")
	}
	return config.settings().validate()
}
