// A shop that writes and ships orders, tested with franz-go.
package orders

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"
)

type kavka struct {
	BootstrapServers string `json:"bootstrap_servers"`
	Control          string `json:"control"`
}

func start(t *testing.T) kavka {
	t.Helper()
	if control := os.Getenv("KAVKA_CONTROL_URL"); control != "" { // kavka sweep has started a broker
		return kavka{os.Getenv("KAVKA_BOOTSTRAP_SERVER"), control}
	}
	return serve(t)
}

func serve(t *testing.T, options ...string) kavka {
	t.Helper()
	command := exec.Command("kavka", append([]string{"serve", "--ephemeral"}, options...)...)
	command.Stderr = os.Stderr
	out, err := command.StdoutPipe()
	if err == nil {
		err = command.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = command.Process.Kill()
		_ = command.Wait()
	})
	var broker kavka
	if err := json.NewDecoder(out).Decode(&broker); err != nil {
		t.Fatal(err)
	}
	return broker
}

// call sends a request to the control API. A wait that times out fails the test, with the cause.
func (k kavka) call(t *testing.T, method, path string, body map[string]any, result any) {
	t.Helper()
	var data []byte
	if body != nil {
		data, _ = json.Marshal(body)
	}
	request, _ := http.NewRequest(method, k.Control+path, bytes.NewReader(data))
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()
	data, _ = io.ReadAll(response.Body)
	if response.StatusCode != http.StatusOK {
		t.Fatalf("%s %s: %s", method, path, data)
	}
	if result != nil {
		if err := json.Unmarshal(data, result); err != nil {
			t.Fatal(err)
		}
	}
}

// expectOrders waits for as many orders as are expected, and compares them.
func (k kavka) expectOrders(t *testing.T, expected ...string) {
	t.Helper()
	var records []struct{ Value string }
	k.call(t, "GET", fmt.Sprint("/records/orders?at_least=", len(expected)), nil, &records)
	var orders []string
	for _, record := range records {
		orders = append(orders, record.Value)
	}
	if !slices.Equal(orders, expected) {
		t.Fatalf("the orders are %q, expected %q", orders, expected)
	}
}

func (k kavka) client(t *testing.T, options ...kgo.Opt) *kgo.Client {
	t.Helper()
	servers := kgo.SeedBrokers(strings.Split(k.BootstrapServers, ",")...)
	client, err := kgo.NewClient(append(options, servers)...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(client.Close)
	return client
}

func placeOrder(t *testing.T, shop *kgo.Client, order string) {
	t.Helper()
	record := &kgo.Record{Topic: "orders", Value: []byte(order)}
	if err := shop.ProduceSync(t.Context(), record).FirstErr(); err != nil {
		t.Fatal(err)
	}
}

// shipOrders ships until ctx ends. A set makes a redelivered order harmless.
func shipOrders(ctx context.Context, client *kgo.Client) map[string]bool {
	shipped := map[string]bool{}
	for ctx.Err() == nil {
		client.PollFetches(ctx).EachRecord(func(order *kgo.Record) {
			shipped[string(order.Value)] = true
		})
		_ = client.CommitUncommittedOffsets(ctx) // if this fails, the orders come again
	}
	return shipped
}

func TestEveryPaidOrderIsShipped(t *testing.T) {
	broker := start(t)
	broker.call(t, "POST", "/seed", map[string]any{"paid": []string{"brush", "paint"}}, nil)
	client := broker.client(t, kgo.ConsumerGroup("shipping"), kgo.ConsumeTopics("paid"))
	ctx, stop := context.WithCancel(t.Context())
	result := make(chan map[string]bool, 1)
	go func() { result <- shipOrders(ctx, client) }()
	broker.call(t, "GET", "/groups/shipping/consumed?seconds=15", nil, nil)
	stop()
	shipped := slices.Sorted(maps.Keys(<-result))
	if !slices.Equal(shipped, []string{"brush", "paint"}) {
		t.Fatal(shipped)
	}
}

func TestAnOrderSurvivesAnError(t *testing.T) {
	broker := start(t)
	broker.call(t, "POST", "/topics", map[string]any{"name": "orders"}, nil)
	var fault struct{ ID int }
	plan := map[string]any{"api": "Produce", "error": "NOT_LEADER_OR_FOLLOWER", "times": 1}
	broker.call(t, "POST", "/faults", plan, &fault)
	placeOrder(t, broker.client(t), "two tins of paint")
	broker.call(t, "GET", fmt.Sprintf("/faults/%d?fired=1", fault.ID), nil, nil)
	broker.expectOrders(t, "two tins of paint")
}

func TestOrdersSurviveTheCrashOfTheirLeader(t *testing.T) {
	if os.Getenv("KAVKA_CONTROL_URL") != "" {
		t.Skip("a sweep does not disturb the cluster that this test starts")
	}
	cluster := serve(t, "--brokers", "3")
	cluster.call(t, "POST", "/topics", map[string]any{"name": "orders"}, nil)
	shop := cluster.client(t)
	placeOrder(t, shop, "brush")
	cluster.expectOrders(t, "brush")

	var partition struct{ Leader int }
	cluster.call(t, "GET", "/topics/orders/partitions/0", nil, &partition)
	cluster.call(t, "POST", fmt.Sprintf("/brokers/%d/kill", partition.Leader), nil, nil)
	placeOrder(t, shop, "paint")
	cluster.expectOrders(t, "brush", "paint")
}
