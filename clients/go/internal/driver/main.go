// Command driver runs the SDK conformance scenarios: driver COMMAND JSON.
package main

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"slices"
	"strconv"
	"time"

	"sprawl.dev/sprawl"
)

// window is the number of results for which produce waits at once.
const window = 1 << 15

type options struct {
	Nodes                       []string
	Topic, Group, Subscription  string
	Token, Keyring, Traceparent string
	Partitions, Count, Keys     int
	Rate, Hold, Seconds         float64
	CACert                      string   `json:"ca_cert"`
	ClientCert                  string   `json:"client_cert"`
	ClientKey                   string   `json:"client_key"`
	AckWait                     float64  `json:"ack_wait"`
	CloseTimeout                float64  `json:"close_timeout"`
	SessionTimeout              float64  `json:"session_timeout"`
	RetryDelay                  *float64 `json:"retry_delay"`
	DeliverAt                   int64    `json:"deliver_at"`
	MaxDeliver                  int      `json:"max_deliver"`
	UpdateExisting              bool     `json:"update_existing"`
	Tokens                      []sprawl.Secret
	Backoff                     []float64
	Seek                        json.Number
	Concurrency                 int
	Handler, Payload            string
	Compression                 string
}

type driver struct {
	options
	client  *sprawl.Client
	keyring *sprawl.Keyring
}

type object = map[string]any

func main() {
	if err := run(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, err)
		if left, ok := errors.AsType[*sprawl.CloseError](err); ok {
			_ = emit(object{"unsent": left.Unsent, "unsettled": left.Unsettled})
		}
		os.Exit(1)
	}
}

func run(args []string) (err error) {
	var d driver
	commands := map[string]func(context.Context) error{
		"admin": d.admin, "produce": d.produce, "consume": d.consume, "bench": d.bench,
		"work": d.work, "manage": d.manage, "unobserved": d.unobserved,
	}
	if len(args) != 2 || commands[args[0]] == nil {
		return errors.New("usage: driver COMMAND JSON")
	}
	if err := json.Unmarshal([]byte(args[1]), &d.options); err != nil {
		return err
	}
	config := sprawl.Config{Nodes: d.Nodes, Token: sprawl.Secret(d.Token), CAFile: d.CACert}
	config.CertFile, config.KeyFile = d.ClientCert, d.ClientKey
	config.CloseTimeout = seconds(d.CloseTimeout)
	switch d.Compression {
	case "", "none":
	case "gzip":
		config.Compression = sprawl.CompressionGzip
	default:
		return fmt.Errorf("unknown compression %q", d.Compression)
	}
	if calls := 0; len(d.Tokens) > 0 {
		config.TokenProvider = func(context.Context) (sprawl.Secret, error) {
			calls++
			return d.Tokens[min(calls, len(d.Tokens))-1], nil
		}
	}
	if d.client, err = sprawl.NewClient(config); err != nil {
		return err
	}
	defer d.client.Close()
	if d.Keyring != "" {
		if d.keyring, err = sprawl.LoadKeyring(d.Keyring); err != nil {
			return err
		}
	}
	return commands[args[0]](context.Background())
}

func (d *driver) admin(ctx context.Context) error {
	config, temporary := sprawl.TopicConfig{Partitions: d.Partitions}, d.Topic+".temporary"
	for _, name := range []string{d.Topic, temporary} {
		if _, err := d.client.CreateTopic(ctx, name, config); err != nil {
			return err
		}
	}
	topic, err := d.client.DescribeTopic(ctx, d.Topic)
	if err != nil {
		return err
	}
	if len(topic.Partitions) != d.Partitions || topic.Config.Partitions != d.Partitions {
		return fmt.Errorf("the topic has %d partitions", len(topic.Partitions))
	}
	// A description must be valid as an update.
	topic.Config.Retention = time.Hour
	if config, err = d.client.UpdateTopic(ctx, temporary, topic.Config); err != nil {
		return err
	}
	if config.Retention != time.Hour {
		return fmt.Errorf("the retention is %v after the update", config.Retention)
	}
	if err := d.client.DeleteTopic(ctx, temporary); err != nil {
		return err
	}
	topics, err := d.client.ListTopics(ctx)
	if err != nil {
		return err
	}
	listed := func(name string) bool {
		hasName := func(topic sprawl.TopicSummary) bool { return topic.Name == name }
		return slices.ContainsFunc(topics, hasName)
	}
	if !listed(d.Topic) || listed(temporary) {
		return errors.New("the list lacks the topic, or has the deleted one")
	}
	return emit(object{"topic": d.Topic, "partitions": d.Partitions})
}

func (d *driver) unobserved(ctx context.Context) error {
	producer, err := d.client.NewProducer(sprawl.ProducerConfig{})
	if err != nil {
		return err
	}
	message := sprawl.Message{Topic: d.Topic, Payload: []byte(d.Payload)}
	if _, err := producer.Send(ctx, message); err != nil {
		return err
	}
	reported := object{}
	reported["flush"] = errors.Is(producer.Flush(ctx), sprawl.ErrNotStored)
	reported["second_flush"] = errors.Is(producer.Flush(ctx), sprawl.ErrNotStored)
	if _, err := producer.Send(ctx, message); err != nil {
		return err
	}
	reported["close"] = errors.Is(producer.Close(ctx), sprawl.ErrNotStored)
	return emit(reported)
}

func (d *driver) produce(ctx context.Context) error {
	producer, err := d.client.NewProducer(sprawl.ProducerConfig{
		Keyring: d.keyring,
		InjectTrace: func(_ context.Context, carrier map[string]string) {
			carrier["traceparent"] = d.Traceparent
		},
	})
	if err != nil {
		return err
	}
	futures := make(chan sprawl.Future, window)
	var sendErr error
	go func() {
		defer close(futures)
		defer func() { sendErr = errors.Join(sendErr, producer.Close(ctx)) }()
		start := time.Now()
		for i := range d.Count {
			if d.Rate > 0 {
				time.Sleep(time.Until(start.Add(seconds(float64(i) / d.Rate))))
			}
			message := sprawl.Message{Topic: d.Topic, Payload: []byte(strconv.Itoa(i))}
			if d.DeliverAt > 0 {
				message.DeliverAt = time.Unix(d.DeliverAt, 0)
			}
			if d.Keys > 0 {
				message.Key = "k" + strconv.Itoa(i%d.Keys)
			}
			var future sprawl.Future
			if future, sendErr = producer.Send(ctx, message); sendErr != nil {
				return
			}
			futures <- future
		}
	}()
	index := 0
	for future := range futures {
		line := object{"index": index}
		receipt, err := future.Wait(ctx)
		if err != nil {
			fmt.Fprintln(os.Stderr, err)
		}
		switch {
		case err == nil:
			line["id"], line["partition"] = receipt.ID, receipt.Partition
			line["offset"] = receipt.Offset
		case errors.Is(err, sprawl.ErrNotStored):
			line["error"] = "not_stored"
		default:
			line["error"] = "unknown"
		}
		if err := emit(line); err != nil {
			return err
		}
		index++
	}
	return sendErr
}

func (d *driver) manage(ctx context.Context) error {
	config := sprawl.TopicConfig{Partitions: d.Partitions}
	if _, err := d.client.CreateTopic(ctx, d.Topic, config); err != nil {
		return err
	}
	settings := sprawl.SubscriptionSettings{MaxDeliver: d.MaxDeliver}
	if err := d.client.UpdateSubscription(ctx, d.Subscription, settings); err != nil {
		return err
	}
	return d.client.Seek(ctx, d.Subscription, sprawl.Position{To: d.Seek.String()})
}

func (d *driver) subscribe(ctx context.Context) (*sprawl.Consumer, error) {
	config := sprawl.ConsumerConfig{
		Group: d.Group, Subscription: d.Subscription, Topics: []string{d.Topic},
		From: "earliest", AckWait: seconds(d.AckWait), Keyring: d.keyring,
		MaxDeliver: d.MaxDeliver, UpdateExisting: d.UpdateExisting, Concurrency: d.Concurrency,
		SessionTimeout: seconds(d.SessionTimeout), PollWait: 200 * time.Millisecond,
	}
	for _, delay := range d.Backoff {
		config.Backoff = append(config.Backoff, seconds(delay))
	}
	if d.RetryDelay != nil {
		config.RetryDelay = cmp.Or(seconds(*d.RetryDelay), -1)
	}
	return d.client.Subscribe(ctx, config)
}

func (d *driver) work(ctx context.Context) error {
	consumer, err := d.subscribe(ctx)
	if err != nil {
		return err
	}
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin)
		_ = consumer.Close(ctx) // The call below returns the same result.
	}()
	return errors.Join(consumer.Run(ctx, d.post), consumer.Close(ctx))
}

func (d *driver) post(ctx context.Context, message *sprawl.Delivery) error {
	line := describe(message)
	call := object{"key": line["key"], "payload": line["payload"], "attempt": message.Attempt}
	body, err := json.Marshal(call)
	if err != nil {
		return err
	}
	request, err := http.NewRequestWithContext(ctx, "POST", d.Handler, bytes.NewReader(body))
	if err != nil {
		return err
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if body, err = io.ReadAll(response.Body); err != nil || response.StatusCode == http.StatusOK {
		return err
	}
	return errors.New(string(body))
}

func (d *driver) consume(ctx context.Context) (err error) {
	consumer, err := d.subscribe(ctx)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, consumer.Close(ctx)) }()
	seen := map[[2]int64]bool{}
	receive := func() error {
		message, err := consumer.Next(ctx)
		if err != nil {
			return err
		}
		if err := emit(describe(message)); err != nil {
			return err
		}
		time.Sleep(seconds(d.Hold))
		seen[[2]int64{int64(message.Partition), message.Offset}] = true
		return message.Ack()
	}
	for len(seen) < d.Count {
		if err := receive(); err != nil {
			return err
		}
	}
	if d.Seek == "" {
		return nil
	}
	if err := consumer.Seek(ctx, sprawl.Position{To: d.Seek.String()}); err != nil {
		return err
	}
	return receive()
}

func describe(message *sprawl.Delivery) object {
	line := object{"partition": message.Partition, "offset": message.Offset}
	payload, err := message.Payload()
	if err != nil {
		line["error"] = "decryption"
		return line
	}
	line["key"], line["traceparent"] = nullable(message.Key), nullable(message.Traceparent())
	line["payload"], line["attempt"] = string(payload), message.Attempt
	if payload == nil {
		line["payload"] = nil
	}
	return line
}

func (d *driver) bench(ctx context.Context) error {
	producer, err := d.client.NewProducer(sprawl.ProducerConfig{Keyring: d.keyring})
	if err != nil {
		return err
	}
	message := sprawl.Message{Topic: d.Topic, Payload: make([]byte, 1024)}
	for i := range message.Payload {
		message.Payload[i] = byte('a' + i%26)
	}
	start, sent := time.Now(), 0
	for ; time.Since(start) < seconds(d.Seconds); sent++ {
		if _, err := producer.Send(ctx, message); err != nil {
			return err
		}
	}
	// Close returns nil only if every message was acknowledged.
	if err := producer.Close(ctx); err != nil {
		return err
	}
	return emit(object{"messages": sent, "seconds": time.Since(start).Seconds()})
}

func emit(line object) error { return json.NewEncoder(os.Stdout).Encode(line) }

func seconds(value float64) time.Duration { return time.Duration(value * float64(time.Second)) }

func nullable(text string) any {
	if text == "" {
		return nil
	}
	return text
}
