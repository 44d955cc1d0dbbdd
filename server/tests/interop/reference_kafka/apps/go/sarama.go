package main

import (
	"context"
	"errors"
	"log"

	"github.com/IBM/sarama"
)

type saramaGo login

func (s saramaGo) config() *sarama.Config {
	config := sarama.NewConfig()
	config.Net.SASL.Enable = true
	config.Net.SASL.User = "root"
	config.Net.SASL.Password = s.password
	config.Consumer.Offsets.Initial = sarama.OffsetOldest
	// A SyncProducer requires this.
	config.Producer.Return.Successes = true
	return config
}

func (s saramaGo) send(topic string, keys []string, size int) (int, error) {
	producer, err := sarama.NewSyncProducer(s.brokers, s.config())
	if err != nil {
		return 0, err
	}
	defer producer.Close()
	var records []*sarama.ProducerMessage
	for _, key := range keys {
		records = append(records, &sarama.ProducerMessage{
			Topic: topic, Key: sarama.StringEncoder(key), Value: sarama.ByteEncoder(randomBytes(size)),
		})
	}
	err = producer.SendMessages(records)
	if refused, ok := errors.AsType[sarama.ProducerErrors](err); ok {
		log.Print(refused[0])
		return len(keys) - len(refused), nil
	}
	return len(keys), err
}

func (s saramaGo) join(ctx context.Context, topic, group string, handle handler) error {
	member, err := sarama.NewConsumerGroup(s.brokers, group, s.config())
	if err != nil {
		return err
	}
	defer member.Close()
	for {
		// Each rebalance ends the call.
		err := member.Consume(ctx, []string{topic}, handle)
		if ctx.Err() != nil {
			return nil
		}
		if err != nil {
			return err
		}
	}
}

func (s saramaGo) rewind(topic, group string) error {
	client, err := sarama.NewClient(s.brokers, s.config())
	if err != nil {
		return err
	}
	defer client.Close()
	partitions, err := client.Partitions(topic)
	if err != nil {
		return err
	}
	offsets, err := sarama.NewOffsetManagerFromClient(group, client)
	if err != nil {
		return err
	}
	defer offsets.Close()
	for _, number := range partitions {
		partition, err := offsets.ManagePartition(topic, number)
		if err != nil {
			return err
		}
		partition.ResetOffset(sarama.OffsetOldest, "")
	}
	offsets.Commit()
	return nil
}

func (handler) Setup(sarama.ConsumerGroupSession) error   { return nil }
func (handler) Cleanup(sarama.ConsumerGroupSession) error { return nil }

func (handle handler) ConsumeClaim(
	session sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim,
) error {
	for record := range claim.Messages() {
		handle(record.Key, record.Partition, record.Value)
		session.MarkMessage(record, "")
	}
	return nil
}
