import static org.junit.jupiter.api.Assertions.assertEquals;

import java.time.Duration;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import kavka.junit.Fault;
import kavka.junit.Kavka;
import kavka.junit.KavkaTest;
import kavka.junit.StoredRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

/** A shop that writes and ships orders, tested with Kafka's own client. */
@KavkaTest(topics = "orders")
class OrdersTest {
    @Test
    void anOrderSurvivesALeaderChange(Kavka kavka) throws Exception {
        Fault fault = kavka.on("Produce").error("NOT_LEADER_OR_FOLLOWER");
        placeOrder(kavka.bootstrapServers(), "two tins of paint");
        assertEquals(1, fault.fired());
        var orders = kavka.records("orders").stream().map(StoredRecord::value).toList();
        assertEquals(List.of("two tins of paint"), orders);
    }

    @Test
    @Timeout(30)
    void everyPaidOrderIsShipped(Kavka kavka) {
        kavka.seed("paid", "brush", "paint");
        assertEquals(Set.of("brush", "paint"), shipOrders(kavka.bootstrapServers(), 2));
    }

    /** Returns once it has shipped enough orders. A set makes a redelivered order harmless. */
    private static Set<String> shipOrders(String servers, int count) {
        Map<String, Object> settings = Map.of(
                "bootstrap.servers", servers, "group.id", "shipping", "auto.offset.reset", "earliest");
        var strings = new StringDeserializer();
        var shipped = new HashSet<String>();
        try (var consumer = new KafkaConsumer<>(settings, strings, strings)) {
            consumer.subscribe(Set.of("paid"));
            while (shipped.size() < count) {
                consumer.poll(Duration.ofSeconds(1)).forEach(order -> shipped.add(order.value()));
            }
        }
        return shipped;
    }

    private static void placeOrder(String servers, String order) throws Exception {
        Map<String, Object> settings = Map.of("bootstrap.servers", servers);
        var strings = new StringSerializer();
        try (var producer = new KafkaProducer<>(settings, strings, strings)) {
            producer.send(new ProducerRecord<>("orders", order)).get();
        }
    }
}
