package main

import (
	"context"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl/plain"
)

type franzGo login

func (f franzGo) connect(options ...kgo.Opt) (*kgo.Client, error) {
	user := plain.Auth{User: "root", Pass: f.password}.AsMechanism()
	return kgo.NewClient(append(options, kgo.SeedBrokers(f.brokers...), kgo.SASL(user))...)
}

func (f franzGo) send(topic string, keys []string, size int) (int, error) {
	client, err := f.connect()
	if err != nil {
		return 0, err
	}
	defer client.Close()
	var records []*kgo.Record
	for _, key := range keys {
		records = append(records, &kgo.Record{Topic: topic, Key: []byte(key), Value: randomBytes(size)})
	}
	stored := 0
	for _, result := range client.ProduceSync(context.Background(), records...) {
		if result.Err == nil {
			stored++
		}
	}
	return stored, nil
}

func (f franzGo) join(ctx context.Context, topic, group string, handle handler) error {
	client, err := f.connect(kgo.ConsumeTopics(topic), kgo.ConsumerGroup(group))
	if err != nil {
		return err
	}
	defer client.Close()
	for {
		fetches := client.PollFetches(ctx)
		if ctx.Err() != nil {
			return nil
		}
		if err := fetches.Err(); err != nil {
			return err
		}
		fetches.EachRecord(func(record *kgo.Record) {
			handle(record.Key, record.Partition, record.Value)
		})
	}
}

// rewind deletes the group, so that its next member starts by the reset policy.
func (f franzGo) rewind(_, group string) error {
	client, err := f.connect()
	if err != nil {
		return err
	}
	defer client.Close()
	request := kmsg.NewPtrDeleteGroupsRequest()
	request.Groups = []string{group}
	response, err := request.RequestWith(context.Background(), client)
	if err != nil {
		return err
	}
	return kerr.ErrorForCode(response.Groups[0].ErrorCode)
}
