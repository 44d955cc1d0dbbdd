// The application of application.py, on franz-go or sarama, which the first argument selects.
package main

import (
	"bufio"
	"context"
	"crypto/rand"
	"fmt"
	"os"
	"strconv"
	"strings"
)

type handler func(key []byte, partition int32, value []byte)

type library interface {
	send(topic string, keys []string, size int) (stored int, err error)
	join(ctx context.Context, topic, group string, handle handler) error
	rewind(topic, group string) error
}

type login struct {
	brokers  []string
	password string
}

func main() {
	cluster := login{strings.Split(os.Args[2], ","), os.Args[3]}
	client := map[string]library{"franz-go": franzGo(cluster), "sarama": saramaGo(cluster)}[os.Args[1]]
	stops := map[string]context.CancelFunc{}
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		words := strings.Split(input.Text(), "\t")
		ctx, stop := context.WithCancel(context.Background())
		stops[words[0]] = stop
		if words[1] == "leave" {
			stops[words[2]]()
		}
		go func() {
			if err := run(ctx, client, words); err != nil {
				fmt.Println(words[0], "failed:", err)
			} else {
				fmt.Println(words[0], "done")
			}
		}()
	}
}

func run(ctx context.Context, client library, words []string) error {
	switch words[1] {
	case "send":
		size, err := strconv.Atoi(words[4])
		if err != nil {
			return err
		}
		stored, err := client.send(words[2], strings.Split(words[3], ","), size)
		fmt.Println(words[0], stored)
		return err
	case "join":
		return client.join(ctx, words[2], words[3], func(key []byte, partition int32, value []byte) {
			if string(key) == words[4] {
				os.Exit(1)
			}
			fmt.Println(words[0], string(key), partition, len(value))
		})
	case "rewind":
		return client.rewind(words[2], words[3])
	}
	return nil
}

func randomBytes(size int) []byte {
	value := make([]byte, size)
	rand.Read(value)
	return value
}
