package kavka.junit;

import static kavka.junit.Clients.values;
import static kavka.junit.Runs.assertMentions;
import static org.junit.jupiter.api.Assertions.assertArrayEquals;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNotEquals;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.net.ConnectException;
import java.net.Socket;
import java.net.URI;
import java.time.Duration;
import java.time.Instant;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ExecutionException;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.errors.TopicAuthorizationException;
import org.junit.jupiter.api.Nested;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.condition.DisabledIfEnvironmentVariable;

/// Each method of the handle, against a real broker and Kafka's clients.
@KavkaTest
@Timeout(120)
class KavkaHandleTest {
    private static final Duration BRIEFLY = Duration.ofMillis(50);
    private final Kavka kavka;

    KavkaHandleTest(Kavka kavka) {
        this.kavka = kavka;
    }

    @Test
    void textStaysText() {
        var texts = Arrays.asList(
                "\"q\" \\ / \b\f\n\r\t\0", "čaj 茶 🍵", "{\"base64\": \"AA==\"}", "", " , : ", "1.50", null);
        kavka.seed("orders", texts);
        assertEquals(texts, values(kavka.records("orders")));
    }

    @Test
    void mapsAndNumbersBecomeJson() {
        kavka.seed("orders", Map.of("ids", List.of(Long.MAX_VALUE, true)), 7);
        var compact = values(kavka.records("orders")).stream().map(each -> each.replace(" ", ""));
        assertEquals(List.of("{\"ids\":[9223372036854775807,true]}", "7"), compact.toList());
        assertMentions("serialize", assertThrows(IllegalArgumentException.class, () -> kavka.seed("orders", BRIEFLY)));
    }

    @Test
    void aRecordKeepsAllItsParts() {
        byte[] binary = {0, -1, -128};
        Instant time = kavka.now().minusSeconds(60);
        kavka.createTopic("orders", 3);
        var record = NewRecord.of(binary).key("alice").partition(2).timestamp(time);
        kavka.seed("orders", record, record.header("a", "old").header("a", "new").header("b", binary));

        StoredRecord stored = kavka.records("orders").getLast();
        assertArrayEquals(binary, stored.valueBytes());
        assertArrayEquals(binary, stored.headerBytes("b"));
        assertEquals(List.of("alice", "new"), List.of(stored.key(), stored.header("a")));
        assertEquals(List.of(2, 1L, time), List.of(stored.partition(), stored.offset(), stored.timestamp()));
        assertNull(kavka.records("orders").getFirst().header("a"));
    }

    @Test
    void anExpiredWaitFailsWithItsCause() {
        kavka.seed("orders", "tea");
        Kavka impatient = kavka.withTimeout(BRIEFLY);
        Fault fault = impatient.on("Produce").disconnect();
        var tooFew = assertThrows(AssertionError.class, () -> impatient.awaitRecords("orders", 2));
        assertMentions("expected at least 2", tooFew);
        assertThrows(AssertionError.class, () -> impatient.awaitAssigned("billing", 1));
        assertThrows(AssertionError.class, () -> impatient.awaitConsumed("billing"));
        assertThrows(AssertionError.class, () -> fault.awaitFired(1));
    }

    @Test
    void aRejectedCallThrows() {
        assertMentions("ordres", assertThrows(KavkaException.class, () -> kavka.records("ordres")));
        assertMentions("NO_SUCH", assertThrows(KavkaException.class, () -> kavka.on("Produce").error("NO_SUCH")));
    }

    @Test
    void aGroupWithAnyNameIsFollowedAndDisturbed() {
        String group = "a b+c/d?e%f&č";
        kavka.seed("orders", "tea");
        try (var consumer = Clients.consumer(kavka, group, "orders")) {
            assertEquals("tea", next(consumer));
            kavka.awaitAssigned(group, 1);
            assertEquals(1, kavka.lag(group));
            consumer.commitSync();
            kavka.awaitConsumed(group);
            kavka.redeliver(group);
            assertEquals("tea", next(consumer));
            kavka.rebalance(group);
            assertTrue(kavka.report().contains(group + ": PreparingRebalance"), kavka::report);
            kavka.expel(group);
            assertTrue(kavka.report().contains(group + ": Empty"), kavka::report);
        }
    }

    private static String next(KafkaConsumer<String, String> consumer) {
        while (true) {
            for (var record : consumer.poll(BRIEFLY)) {
                return record.value();
            }
        }
    }

    @Test
    void faultsFireAsOftenAsPlanned() throws Exception {
        kavka.createTopic("orders", 1);
        Requests writes = kavka.on("Produce").topic("orders").partition(0);
        Fault elsewhere = writes.clientId("another").always().disconnect();
        try (var producer = Clients.producer(kavka)) {
            var record = new ProducerRecord<String, String>("orders", "tea");
            Fault twice = writes.times(2).error("NOT_LEADER_OR_FOLLOWER");
            producer.send(record).get();
            Fault lost = writes.loseResponse();
            producer.send(record).get();
            Fault slow = writes.delay(BRIEFLY);
            producer.send(record).get();
            assertEquals(List.of(2, 1, 1, 0), List.of(twice.fired(), lost.fired(), slow.fired(), elsewhere.fired()));

            Fault held = writes.hold();
            var pending = producer.send(record);
            held.awaitFired(1);
            assertFalse(pending.isDone());
            held.release();
            pending.get();

            writes.always().error("TOPIC_AUTHORIZATION_FAILED").remove();
            writes.onCall(2).error("TOPIC_AUTHORIZATION_FAILED");
            producer.send(record).get();
            var failure = assertThrows(ExecutionException.class, producer.send(record)::get);
            assertEquals(TopicAuthorizationException.class, failure.getCause().getClass());
        }
        assertEquals(5, kavka.records("orders").size());
    }

    @Test
    void disruptionsEndWithTheirBlock() throws IOException {
        var broker = URI.create("kafka://" + kavka.bootstrapServers());
        var registry = URI.create(kavka.schemaRegistryUrl());
        kavka.seed("orders", "tea");
        try (var _ = kavka.outage()) {
            assertThrows(ConnectException.class, () -> connect(broker));
        }
        try (var _ = kavka.schemaRegistryOutage()) {
            assertThrows(ConnectException.class, () -> connect(registry));
        }
        try (var _ = kavka.fullDisk()) {
            assertThrows(KavkaException.class, () -> kavka.seed("orders", "lost"));
        }
        connect(broker);
        connect(registry);
        kavka.seed("orders", "milk");
        assertEquals(List.of("tea", "milk"), values(kavka.records("orders")));
    }

    private static void connect(URI address) throws IOException {
        new Socket(address.getHost(), address.getPort()).close();
    }

    @Test
    void theClockExpiresRecords() {
        kavka.createTopic("orders", 1, Map.of("retention.ms", 3_600_000));
        kavka.seed("orders", "old");
        kavka.advanceClock(Duration.ofMinutes(30));
        assertEquals(1, kavka.records("orders").size());
        kavka.advanceClock(Duration.ofHours(1));
        assertEquals(List.of(), kavka.records("orders"));
    }

    @Test
    void schemasEncodeAndDecode() {
        String schema = """
                {"type": "record", "name": "Order", "fields": [{"name": "id", "type": "long"}]}""";
        assertEquals(1, kavka.registerSchema("orders-value", "AVRO", schema));
        kavka.withSchemas().seed("orders", Map.of("id", 7));
        assertArrayEquals(new byte[] {0, 0, 0, 0, 1, 14}, kavka.records("orders").getFirst().valueBytes());
        assertEquals(List.of("{\"id\":7}"), values(kavka.withSchemas().awaitRecords("orders", 1)));

        kavka.seed("orders", NewRecord.of(new byte[] {0, 0, 0, 0, 1}));
        assertMentions("offset 1", assertThrows(KavkaException.class, () -> kavka.withSchemas().records("orders")));
    }

    @Test
    void anyRouteCanBeCalled() {
        kavka.seed("orders", "tea", "milk");
        assertEquals("{}", kavka.call("POST", "/topics/orders/delete-records", Map.of("before", 1)));
        assertEquals(List.of("milk"), values(kavka.records("orders")));
    }

    @Nested
    @KavkaTest(count = 3, topics = "orders")
    @DisabledIfEnvironmentVariable(named = "KAVKA_CONTROL_URL", matches = ".+")
    class InACluster {
        @Test
        void aProducerSurvivesTheLeader() throws Exception {
            int leader = kavka.leader("orders", 0);
            try (var producer = Clients.producer(kavka)) {
                producer.send(new ProducerRecord<>("orders", "tea")).get();
                kavka.kill(leader);
                producer.send(new ProducerRecord<>("orders", "milk")).get();
            }
            assertNotEquals(leader, kavka.leader("orders", 0));
            kavka.start(leader);
            assertEquals(List.of("tea", "milk"), values(kavka.awaitRecords("orders", 2)));
        }
    }
}
