package sprawl

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/hex"
	"hash/maphash"
	"sync"
	"sync/atomic"
	"time"
)

const (
	defaultLinger          = 5 * time.Millisecond
	defaultBatchMessages   = 1_000
	maxBatchMessages       = 10_000
	defaultBatchBytes      = 1 << 20
	defaultBufferBytes     = 32 << 20
	maxLanes               = 4
	defaultDeliveryTimeout = 60 * time.Second
	// Retries must end within the two minutes for which a partition remembers an id.
	maxDeliveryTimeout = 100 * time.Second
)

// ProducerConfig configures a [Producer].
type ProducerConfig struct {
	// Linger is the time for which a batch waits for more messages. Default: 5 ms. A negative
	// value sends at once.
	Linger time.Duration
	// BatchMessages limits the messages of a request. Default: 1,000. Maximum: 10,000.
	BatchMessages int
	// BatchBytes limits the size of a request with more than one message. Default: 1 MiB.
	BatchBytes int
	// BufferBytes is the size of the unfinished messages at which Send blocks. Default: 32 MiB.
	BufferBytes int
	// MaxInFlight is the number of concurrent batches, each with one request per leader. Default
	// and maximum: 4.
	MaxInFlight int
	// DeliveryTimeout limits the time from Send to the result. Default: 60 s. Maximum: 100 s.
	DeliveryTimeout time.Duration
	// Keyring encrypts the payloads.
	Keyring *Keyring
	// InjectTrace adds the trace of Send's context to a message that has no traceparent header.
	InjectTrace TraceInjector
}

// Producer publishes messages in batches. It retries a message under the same id, and keeps the
// messages of a topic and key in the order of the Send calls.
type Producer struct {
	client      *Client
	config      ProducerConfig
	idPrefix    string
	seed        maphash.Seed
	running     context.Context // Ends at the deadline of Close.
	abort       context.CancelFunc
	workers     sync.WaitGroup
	buffers     sync.Pool // *[]byte, for batch.data and request bodies
	router      router
	writerLanes atomic.Uint64 // The last lane id of the Sprawl-Writer header.

	mutex    sync.Mutex // Guards the fields below, the lanes' queues and the batches.
	lanes    []*lane
	sticky   int // The lane that takes messages without a key.
	sequence uint64
	buffered int
	space    condition
	failure  error // The first failure since the last Flush.
	unsent   int   // The messages that the deadline of Close has failed.
	closed   bool
}

// Future is the pending result of [Producer.Send].
type Future struct {
	batch *batch
	index int
}

// NewProducer returns a producer, which has goroutines only while it has messages or looks up
// routes. Call [Producer.Close] to send its last messages.
func (c *Client) NewProducer(config ProducerConfig) (*Producer, error) {
	config.Linger = cmp.Or(config.Linger, defaultLinger)
	config.BatchMessages = cmp.Or(config.BatchMessages, defaultBatchMessages)
	config.BatchBytes = cmp.Or(config.BatchBytes, defaultBatchBytes)
	config.BufferBytes = cmp.Or(config.BufferBytes, defaultBufferBytes)
	config.MaxInFlight = cmp.Or(config.MaxInFlight, maxLanes)
	config.DeliveryTimeout = cmp.Or(config.DeliveryTimeout, defaultDeliveryTimeout)
	switch {
	case config.BatchMessages < 0 || config.BatchMessages > maxBatchMessages:
		return nil, invalid("BatchMessages must be 1 to %d", maxBatchMessages)
	case config.BatchBytes < 0 || config.BufferBytes < 0:
		return nil, invalid("BatchBytes and BufferBytes must be positive")
	case config.MaxInFlight < 0 || config.MaxInFlight > maxLanes:
		return nil, invalid("MaxInFlight must be 1 to %d", maxLanes)
	case config.DeliveryTimeout < 0 || config.DeliveryTimeout > maxDeliveryTimeout:
		return nil, invalid("DeliveryTimeout must be positive and at most %v", maxDeliveryTimeout)
	case config.Linger >= config.DeliveryTimeout:
		return nil, invalid("Linger must be shorter than DeliveryTimeout")
	case config.Keyring.isEmpty():
		return nil, invalid("Keyring has no keys")
	}
	ctx, abort := context.WithCancel(context.Background())
	p := &Producer{
		client: c, config: config, idPrefix: randomID() + "-", seed: maphash.MakeSeed(),
		running: ctx, abort: abort,
	}
	p.buffers.New = func() any { return new([]byte) }
	p.router = router{producer: p, topics: map[string]cachedRoutes{}}
	for range config.MaxInFlight {
		l := &lane{producer: p, writer: newWriterLane(p), maxBytes: config.BatchBytes}
		p.lanes = append(p.lanes, l)
	}
	return p, nil
}

// Send queues a message, and blocks while the buffer is full. The context covers only that wait
// and the trace. An error is a [*PublishError] that matches [ErrNotStored].
func (p *Producer) Send(ctx context.Context, message Message) (Future, error) {
	if err := p.prepare(ctx, &message); err != nil {
		return Future{}, &PublishError{ID: message.ID, Err: err}
	}
	p.mutex.Lock()
	defer p.mutex.Unlock()
	for !p.closed && p.buffered >= p.config.BufferBytes {
		p.sealAll()
		if err := p.space.wait(ctx, &p.mutex); err != nil {
			return Future{}, &PublishError{ID: message.ID, Err: err}
		}
	}
	if p.closed {
		return Future{}, &PublishError{ID: message.ID, Err: ErrClosed}
	}
	index := p.sticky
	if message.Key != "" {
		index = int(maphash.String(p.seed, message.Key) % uint64(len(p.lanes)))
	}
	return p.lanes[index].add(&message), nil
}

// Publish sends a message and waits for its result. An error is a [*PublishError]. If the context
// ends after the message was queued, the producer still sends it, and the outcome is unknown.
func (p *Producer) Publish(ctx context.Context, message Message) (Receipt, error) {
	future, err := p.Send(ctx, message)
	if err != nil {
		return Receipt{}, err
	}
	return future.Wait(ctx)
}

// Flush sends the queued messages at once and waits for their results. It returns the first
// [*PublishError] of a queued message since the previous Flush, or the context's error.
func (p *Producer) Flush(ctx context.Context) error {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	p.sealAll()
	var last []*batch
	for _, l := range p.lanes {
		if len(l.queue) > 0 {
			last = append(last, l.queue[len(l.queue)-1])
		}
	}
	for _, b := range last {
		for !b.finished {
			if err := b.progress.wait(ctx, &p.mutex); err != nil {
				return err
			}
		}
	}
	failure := p.failure
	p.failure = nil
	return failure
}

// Close rejects further messages, flushes, and stops the producer. If the client's CloseTimeout
// passes or the context ends first, the remaining messages fail with [ErrClosed] as their cause,
// and Close returns a [*CloseError].
func (p *Producer) Close(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, p.client.closeTimeout)
	defer cancel()
	p.mutex.Lock()
	p.closed = true
	p.space.broadcast()
	p.mutex.Unlock()
	err := p.Flush(ctx)
	p.abort()
	p.workers.Wait()
	p.mutex.Lock()
	defer p.mutex.Unlock()
	if p.unsent > 0 {
		return &CloseError{Unsent: p.unsent, Err: cmp.Or(err, ErrClosed)}
	}
	return err
}

// Wait returns the message's receipt or a [*PublishError]. If the context ends first, the error
// matches [ErrOutcomeUnknown] and the context's error; the producer continues, and Wait can be
// called again.
func (f Future) Wait(ctx context.Context) (Receipt, error) {
	if f.batch == nil {
		return Receipt{}, invalid("the future is not the result of a successful Send")
	}
	p := f.batch.producer
	p.mutex.Lock()
	defer p.mutex.Unlock()
	for !f.batch.entries[f.index].done {
		err := f.batch.progress.wait(ctx, &p.mutex)
		if err != nil && !f.batch.entries[f.index].done {
			// The caller may resend the id, even if the producer then stores the message.
			f.batch.hasUnknown = true
			id := f.batch.entries[f.index].messageID(p.idPrefix)
			return Receipt{}, &PublishError{ID: id, Unknown: true, Err: err}
		}
	}
	outcome := f.batch.entries[f.index].outcome
	return outcome.receipt, outcome.err
}

// prepare adds the trace, validates and encrypts.
func (p *Producer) prepare(ctx context.Context, m *Message) (err error) {
	if err := ctx.Err(); err != nil {
		return err
	}
	if p.config.InjectTrace != nil {
		m.Headers = withTrace(ctx, p.config.InjectTrace, m.Headers)
	}
	if err := m.validate(); err != nil {
		return err
	}
	if tombstone := m.Payload == nil && m.Key != ""; p.config.Keyring != nil && !tombstone {
		m.Payload, err = p.config.Keyring.Encrypt(m.Payload, m.Key)
	}
	return err
}

func (p *Producer) sealAll() {
	for _, l := range p.lanes {
		l.seal()
	}
}

func randomID() string {
	var id [12]byte
	rand.Read(id[:])
	return hex.EncodeToString(id[:])
}
