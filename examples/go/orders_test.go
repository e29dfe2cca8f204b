// A shop that writes and ships orders, tested with franz-go.
package orders

import (
	"bytes"
	"context"
	"encoding/json"
	"net/http"
	"os"
	"os/exec"
	"testing"
	"time"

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
	command := exec.Command("kavka", "serve", "--ephemeral")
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

func (k kavka) call(t *testing.T, method, path string, body, result any) {
	t.Helper()
	data, _ := json.Marshal(body)
	request, _ := http.NewRequest(method, k.Control+path, bytes.NewReader(data))
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		t.Fatal(path, response.Status)
	}
	if err := json.NewDecoder(response.Body).Decode(result); err != nil {
		t.Fatal(err)
	}
}

func placeOrder(servers, order string) error {
	client, err := kgo.NewClient(kgo.SeedBrokers(servers), kgo.DefaultProduceTopic("orders"))
	if err != nil {
		return err
	}
	defer client.Close()
	return client.ProduceSync(context.Background(), kgo.StringRecord(order)).FirstErr()
}

// shipOrders returns once it has shipped count orders. A set makes a redelivered order harmless.
func shipOrders(ctx context.Context, servers string, count int) (map[string]bool, error) {
	client, err := kgo.NewClient(
		kgo.SeedBrokers(servers), kgo.ConsumerGroup("shipping"), kgo.ConsumeTopics("paid"))
	if err != nil {
		return nil, err
	}
	defer client.Close()
	shipped := map[string]bool{}
	for len(shipped) < count && ctx.Err() == nil {
		client.PollFetches(ctx).EachRecord(func(order *kgo.Record) {
			shipped[string(order.Value)] = true
		})
	}
	return shipped, ctx.Err()
}

func TestEveryPaidOrderIsShipped(t *testing.T) {
	broker := start(t)
	broker.call(t, "POST", "/seed", map[string]any{"paid": []string{"brush", "paint"}}, &struct{}{})
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	shipped, err := shipOrders(ctx, broker.BootstrapServers, 2)
	if err != nil || !shipped["brush"] || !shipped["paint"] {
		t.Fatal(shipped, err)
	}
}

func TestAnOrderSurvivesALeaderChange(t *testing.T) {
	broker := start(t)
	var none struct{}
	broker.call(t, "POST", "/topics", map[string]any{"name": "orders"}, &none)
	var fault struct{ ID, Fired int }
	plan := map[string]any{"api": "Produce", "error": "NOT_LEADER_OR_FOLLOWER", "times": 1}
	broker.call(t, "POST", "/faults", plan, &fault)
	if err := placeOrder(broker.BootstrapServers, "two tins of paint"); err != nil {
		t.Fatal(err)
	}
	broker.call(t, "GET", "/faults/1", none, &fault)
	var records []struct{ Value string }
	broker.call(t, "GET", "/records/orders", none, &records)
	if fault.Fired != 1 || len(records) != 1 || records[0].Value != "two tins of paint" {
		t.Fatal(fault, records)
	}
}
