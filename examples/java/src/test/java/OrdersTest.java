import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse.BodyHandlers;
import java.time.Duration;
import java.util.HashSet;
import java.util.Map;
import java.util.Set;
import java.util.regex.Pattern;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

/** A shop that writes and ships orders, tested with Kafka's own client. */
class OrdersTest {
    private final HttpClient http = HttpClient.newHttpClient();
    private Process kavka;
    private String servers;
    private String control;

    @BeforeEach
    void start() throws Exception {
        control = System.getenv("KAVKA_CONTROL_URL");
        if (control != null) { // kavka sweep has started a broker
            servers = System.getenv("KAVKA_BOOTSTRAP_SERVER");
            return;
        }
        kavka = new ProcessBuilder("kavka", "serve", "--ephemeral")
                .redirectError(ProcessBuilder.Redirect.INHERIT)
                .start();
        String line = new BufferedReader(new InputStreamReader(kavka.getInputStream())).readLine();
        servers = field(line, "bootstrap_servers");
        control = field(line, "control");
    }

    @AfterEach
    void stop() {
        if (kavka != null) {
            kavka.destroy();
        }
    }

    @Test
    void anOrderSurvivesALeaderChange() throws Exception {
        post("/topics", "{\"name\": \"orders\"}");
        post("/faults", "{\"api\": \"Produce\", \"error\": \"NOT_LEADER_OR_FOLLOWER\", \"times\": 1}");
        placeOrder("two tins of paint");
        assertTrue(get("/faults/1").contains("\"fired\": 1"));
        assertEquals("two tins of paint", field(get("/records/orders"), "value"));
    }

    @Test
    @Timeout(30)
    void everyPaidOrderIsShipped() throws Exception {
        post("/seed", "{\"paid\": [\"brush\", \"paint\"]}");
        assertEquals(Set.of("brush", "paint"), shipOrders(2));
    }

    /** Returns once it has shipped enough orders. A set makes a redelivered order harmless. */
    private Set<String> shipOrders(int count) {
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

    private void placeOrder(String order) throws Exception {
        Map<String, Object> settings = Map.of("bootstrap.servers", servers);
        var strings = new StringSerializer();
        try (var producer = new KafkaProducer<>(settings, strings, strings)) {
            producer.send(new ProducerRecord<>("orders", order)).get();
        }
    }

    private void post(String path, String body) throws Exception {
        send(HttpRequest.newBuilder(URI.create(control + path))
                .POST(HttpRequest.BodyPublishers.ofString(body)));
    }

    private String get(String path) throws Exception {
        return send(HttpRequest.newBuilder(URI.create(control + path)));
    }

    private String send(HttpRequest.Builder request) throws Exception {
        var response = http.send(request.build(), BodyHandlers.ofString());
        assertEquals(200, response.statusCode(), response.body());
        return response.body();
    }

    private static String field(String json, String name) {
        var found = Pattern.compile("\"" + name + "\": \"([^\"]*)\"").matcher(json);
        assertTrue(found.find(), json);
        return found.group(1);
    }
}
