// Commits each line of standard input to a topic in its own transaction, and prints the outcome.
// It is built in the module of examples/go.
package main

import (
	"bufio"
	"context"
	"fmt"
	"os"

	"github.com/twmb/franz-go/pkg/kgo"
)

func must(err error) {
	if err != nil {
		panic(err)
	}
}

func main() {
	ctx, topic := context.Background(), os.Args[2]
	client, err := kgo.NewClient(
		kgo.SeedBrokers(os.Args[1]), kgo.TransactionalID(topic), kgo.DefaultProduceTopic(topic))
	must(err)
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		must(client.BeginTransaction())
		if client.ProduceSync(ctx, kgo.StringRecord(lines.Text())).FirstErr() == nil {
			must(client.EndTransaction(ctx, kgo.TryCommit))
			fmt.Println("committed")
		} else {
			must(client.EndTransaction(ctx, kgo.TryAbort))
			fmt.Println("aborted")
		}
	}
}
