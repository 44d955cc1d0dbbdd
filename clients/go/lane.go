package sprawl

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"
)

// itemOverhead approximates the flags, lengths and generated id of an item in a request.
const itemOverhead = 64

// lane sends its batches in order, and finishes every message of a batch before it starts the
// next. An attempt has one request per leader. All messages of a key use one lane.
type lane struct {
	producer *Producer

	// The producer's mutex guards these fields.
	queue     []*batch
	open      *batch // The last batch of the queue, while it accepts messages.
	openBytes int
	lastCount int // The size of the last sealed batch, as a capacity hint.
	work      condition

	// The lane's goroutine owns these fields.
	writer    writerLane
	maxBytes  int // The request size, lowered by each 413.
	failures  int
	lastErr   error
	notBefore time.Time
}

// report is what a lane learns from the request of one part.
type report struct {
	oversized int   // The size of a request that must be halved, or zero.
	err       error // The failure of the whole request.
	backoff   error // The result of apply.
}

type orderingKey struct{ topic, key string }

// add queues a message. The caller holds the mutex.
func (l *lane) add(m *Message) Future {
	p := l.producer
	size := len(m.Topic) + len(m.Key) + len(m.Payload) + itemOverhead
	if l.openBytes+size > p.config.BatchBytes {
		l.seal()
	}
	if l.open == nil {
		data := p.buffers.Get().(*[]byte)
		*data = (*data)[:0]
		l.open = &batch{producer: p, data: data, entries: make([]entry, 0, l.lastCount)}
		l.queue = append(l.queue, l.open)
		if len(l.queue) == 1 {
			p.workers.Go(func() { l.run(p.running) })
		}
	}
	b := l.open
	p.sequence++
	p.buffered += b.add(m, p.sequence)
	last := &b.entries[len(b.entries)-1]
	l.openBytes += last.end - last.start + len(m.Topic) + 6 // The flags and the topic's length.
	if len(b.entries) >= p.config.BatchMessages || l.openBytes >= p.config.BatchBytes {
		l.seal()
	}
	return Future{batch: b, index: len(b.entries) - 1}
}

// seal ends the open batch's linger. The caller holds the mutex.
func (l *lane) seal() {
	if l.open == nil {
		return
	}
	l.lastCount, l.open, l.openBytes = len(l.open.entries), nil, 0
	l.work.broadcast()
	p := l.producer
	for i, other := range p.lanes {
		if len(other.queue) < len(p.lanes[p.sticky].queue) {
			p.sticky = i
		}
	}
}

// run sends batches until the queue is empty.
func (l *lane) run(ctx context.Context) {
	p := l.producer
	for more := true; more; {
		b := l.next(ctx)
		l.deliver(ctx, b)
		p.mutex.Lock()
		l.writer.finish(b)
		p.buffers.Put(b.data)
		b.data, b.finished = nil, true
		l.queue = slices.Delete(l.queue, 0, 1)
		more = len(l.queue) > 0
		b.notify()
		p.mutex.Unlock()
	}
}

// next waits until the first batch is sealed.
func (l *lane) next(ctx context.Context) *batch {
	p := l.producer
	p.mutex.Lock()
	defer p.mutex.Unlock()
	b := l.queue[0]
	if b == l.open {
		linger, cancel := context.WithDeadline(ctx, b.entries[0].queued.Add(p.config.Linger))
		defer cancel()
		for b == l.open {
			if l.work.wait(linger, &p.mutex) != nil && b == l.open {
				l.seal()
			}
		}
	}
	return b
}

// deliver finishes every message of a batch.
func (l *lane) deliver(ctx context.Context, b *batch) {
	pending := make([]*entry, len(b.entries))
	for i := range b.entries {
		pending[i] = &b.entries[i]
	}
	for {
		if pending = l.expire(ctx, b, pending); len(pending) == 0 {
			return
		}
		deadline := pending[0].queued.Add(l.producer.config.DeliveryTimeout)
		if wait := time.Until(l.notBefore); wait > 0 {
			sleep(ctx, min(wait, time.Until(deadline)))
			continue
		}
		attempt, cancel := context.WithDeadline(ctx, deadline)
		l.send(attempt, b, pending)
		cancel()
	}
}

// expire fails the messages that have run out of time, and returns the unfinished ones.
func (l *lane) expire(ctx context.Context, b *batch, pending []*entry) []*entry {
	p := l.producer
	cutoff, aborted := time.Now().Add(-p.config.DeliveryTimeout), ctx.Err() != nil
	p.mutex.Lock()
	defer p.mutex.Unlock()
	defer b.notify()
	return slices.DeleteFunc(pending, func(e *entry) bool {
		if e.done || !aborted && e.queued.After(cutoff) {
			return e.done
		}
		cause := ErrDeliveryTimeout
		if aborted {
			cause = ErrClosed
			p.unsent++
		}
		if e.lastErr != nil {
			cause = fmt.Errorf("%w; last attempt: %w", cause, e.lastErr)
		} else if l.lastErr != nil {
			cause = fmt.Errorf("%w behind a failing request: %v", cause, l.lastErr)
		}
		b.fail(e, cause)
		return true
	})
}

// send makes one attempt: it sends the parts of the pending messages concurrently, and waits for
// all of them.
func (l *lane) send(ctx context.Context, b *batch, pending []*entry) {
	parts := l.producer.router.split(pending)
	reports := make([]report, len(parts))
	var others sync.WaitGroup
	for i := 1; i < len(parts); i++ {
		others.Go(func() { reports[i] = l.sendPart(ctx, b, parts[i]) })
	}
	reports[0] = l.sendPart(ctx, b, parts[0])
	others.Wait()

	var err, backoff error
	hasResults := false
	for _, r := range reports {
		if r.oversized > 0 {
			l.maxBytes = min(l.maxBytes, r.oversized/2)
			continue
		}
		hasResults = true
		err = cmp.Or(err, r.err)
		backoff = longerWait(backoff, r.backoff)
	}
	if !hasResults {
		return
	}
	l.lastErr = backoff
	l.producer.client.logOutage(ctx, cmp.Or(backoff, err))
	if backoff == nil {
		l.failures = 0
		return
	}
	l.failures++
	l.notBefore = time.Now().Add(retryDelay(l.failures, backoff))
}

// sendPart makes one request with a prefix of a part, and records its results. It does not change
// the lane.
func (l *lane) sendPart(ctx context.Context, b *batch, part part) report {
	p := l.producer
	buffer := p.buffers.Get().(*[]byte)
	body, count := b.encode((*buffer)[:0], part.entries, l.maxBytes)
	response, err := p.client.attemptAt(ctx, part.node, request{
		method: "POST",
		path:   "/publish/batch",
		body:   body,
		binary: true,
		header: l.writer.header(b),
	})
	responded := err == nil
	results := make([]result, count)
	if responded {
		err = decodeResults(response, results)
	}
	// After an error, net/http may still be reading the body, so it cannot be reused.
	if err == nil && len(body) <= l.maxBytes {
		*buffer = body
		p.buffers.Put(buffer)
	}
	if count > 1 && errors.Is(err, ErrTooLarge) && !ambiguous(err) {
		return report{oversized: len(body)}
	}
	if err != nil {
		for i := range results {
			results[i] = result{err: err}
		}
	}
	// A former leader that is cut off from its cluster still responds, but stores nothing.
	works := func(r result) bool { return !nodeFailed(r.err) }
	if responded && part.node != currentNode && !slices.ContainsFunc(results, works) {
		p.client.nodeIDs.forget(part.node)
	}
	return report{err: err, backoff: l.apply(b, part.entries[:count], results)}
}

// apply records the results of a request. If any call for a backoff, it returns the error with
// the longest Retry-After.
func (l *lane) apply(b *batch, sent []*entry, results []result) (backoff error) {
	b.producer.mutex.Lock()
	defer b.producer.mutex.Unlock()
	defer b.notify() // The other parts may take much longer.
	var retries []*entry
	for i, e := range sent {
		err := results[i].err
		if err == nil {
			b.succeed(e, results[i].receipt)
			continue
		}
		e.mayExist, e.lastErr = e.mayExist || ambiguous(err), err
		if !retryable(err) && !errors.Is(err, ErrProtocol) {
			b.fail(e, err)
			continue
		}
		retries = append(retries, e)
		backoff = longerWait(backoff, err)
	}
	if len(retries) > 0 {
		failOvertaken(b, retries)
	}
	return backoff
}

// longerWait returns the error with the longer Retry-After. Either may be nil.
func longerWait(first, second error) error {
	if first == nil || retryAfter(second) > retryAfter(first) {
		return second
	}
	return first
}

// failOvertaken fails the messages that a retry could store behind a later one of their key: if
// the later one is stored, or if it may be stored and the earlier one certainly is not. When both
// outcomes are unknown, both are retried in order, and their ids resolve them.
func failOvertaken(b *batch, retries []*entry) {
	lastStored, lastUnknown := map[orderingKey]uint64{}, map[orderingKey]uint64{}
	for i := range b.entries {
		switch e := &b.entries[i]; {
		case e.key == "":
		case e.done && e.outcome.err == nil:
			lastStored[orderingKey{e.topic, e.key}] = e.sequence
		case e.mayExist:
			lastUnknown[orderingKey{e.topic, e.key}] = e.sequence
		}
	}
	for _, e := range retries {
		key := orderingKey{e.topic, e.key}
		if lastStored[key] > e.sequence || !e.mayExist && lastUnknown[key] > e.sequence {
			b.fail(e, fmt.Errorf("%w; last attempt: %w", ErrKeyOrder, e.lastErr))
		}
	}
}
