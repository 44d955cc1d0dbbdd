package main

import (
	"context"
	"fmt"
	"os"

	"sprawl.dev/sprawl"
)

func main() {
	ctx := context.Background()
	client := must(sprawl.NewClient(sprawl.Config{Nodes: []string{os.Getenv("SPRAWL_URL")}}))
	producer := must(client.NewProducer(sprawl.ProducerConfig{}))
	defer producer.Close(ctx)
	must(producer.Publish(ctx, sprawl.Message{Topic: "go.orders", Payload: []byte("hello")}))
	config := sprawl.ConsumerConfig{Group: "go", Topics: []string{"go.orders"}, From: "earliest"}
	consumer := must(client.Subscribe(ctx, config))
	defer consumer.Close(ctx)
	message := must(consumer.Next(ctx))
	fmt.Println(string(must(message.Payload())))
	message.Ack()
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}
