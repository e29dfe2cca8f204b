// Usage: main LIBRARY ADDRESS TOPIC...
// Prints "topic offset value" for each record in partition 0 of the topics, until it is killed.
package main

import (
	"context"
	"fmt"
	"os"

	"github.com/IBM/sarama"
	old "github.com/Shopify/sarama"
	kafka "github.com/segmentio/kafka-go"
	"github.com/twmb/franz-go/pkg/kgo"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func read(library string, brokers []string, topic string) {
	show := func(offset int64, value []byte) { fmt.Printf("%s %d %s\n", topic, offset, value) }
	switch library {
	case "kafka-go":
		reader := kafka.NewReader(kafka.ReaderConfig{
			Brokers: brokers, Topic: topic, IsolationLevel: kafka.ReadCommitted,
		})
		for {
			record := must(reader.ReadMessage(context.Background()))
			show(record.Offset, record.Value)
		}
	case "franz-go":
		client := must(kgo.NewClient(kgo.SeedBrokers(brokers...), kgo.ConsumeTopics(topic),
			kgo.FetchIsolationLevel(kgo.ReadCommitted())))
		for {
			client.PollFetches(context.Background()).EachRecord(func(r *kgo.Record) { show(r.Offset, r.Value) })
		}
	case "sarama":
		config := sarama.NewConfig()
		config.Consumer.IsolationLevel = sarama.ReadCommitted
		consumer := must(sarama.NewConsumer(brokers, config))
		for record := range must(consumer.ConsumePartition(topic, 0, sarama.OffsetOldest)).Messages() {
			show(record.Offset, record.Value)
		}
	case "sarama-1.29":
		config := old.NewConfig()
		config.Version, config.Consumer.IsolationLevel = old.V2_1_0_0, old.ReadCommitted
		consumer := must(old.NewConsumer(brokers, config))
		for record := range must(consumer.ConsumePartition(topic, 0, old.OffsetOldest)).Messages() {
			show(record.Offset, record.Value)
		}
	}
}

func main() {
	for _, topic := range os.Args[3:] {
		go read(os.Args[1], os.Args[2:3], topic)
	}
	select {}
}
