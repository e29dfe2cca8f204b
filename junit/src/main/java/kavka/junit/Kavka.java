package kavka.junit;

import static kavka.junit.Control.path;

import java.time.Duration;
import java.time.Instant;
import java.util.Arrays;
import java.util.Collection;
import java.util.List;
import java.util.Map;

/// A test's handle on its broker. [KavkaTest] passes it to parameters of this type, and in a Spring
/// test it is also a bean. Any thread may use it.
///
/// A method whose name starts with `await` waits up to 15 seconds, and longer if a sweep has held the
/// application up. It then throws an [AssertionError] that names the likely cause. Every method throws
/// [KavkaException] if the broker rejects the call.
public final class Kavka {
    private static final Duration DEFAULT_TIMEOUT = Duration.ofSeconds(15);

    private final Control control;
    private final Duration timeout;
    private final boolean usesSchemas;
    private final boolean seesEarlierRecords;

    Kavka(Control control) {
        this(control, DEFAULT_TIMEOUT, false, false);
    }

    private Kavka(Control control, Duration timeout, boolean usesSchemas, boolean seesEarlierRecords) {
        this.control = control;
        this.timeout = timeout;
        this.usesSchemas = usesSchemas;
        this.seesEarlierRecords = seesEarlierRecords;
    }

    /// Returns a handle whose `await` methods wait this long.
    public Kavka withTimeout(Duration timeout) {
        return new Kavka(control, timeout, usesSchemas, seesEarlierRecords);
    }

    /// Returns a handle that encodes seeded records with the latest schemas of their topic, and decodes
    /// the records that it reads to JSON text.
    public Kavka withSchemas() {
        return new Kavka(control, timeout, true, seesEarlierRecords);
    }

    /// Returns a handle that also reads the records from before this test, such as those of `@BeforeAll`.
    public Kavka withEarlierRecords() {
        return new Kavka(control, timeout, usesSchemas, true);
    }

    /// Returns the value for a client's `bootstrap.servers`.
    public String bootstrapServers() {
        return control.get("/connection").get("bootstrap_servers").text();
    }

    // Topics and records

    /// Creates a topic.
    public void createTopic(String name, int partitions) {
        createTopic(name, partitions, Map.of());
    }

    /// Creates a topic with settings, such as `cleanup.policy`.
    public void createTopic(String name, int partitions, Map<String, ?> config) {
        control.post("/topics", Map.of("name", name, "partitions", partitions, "config", config));
    }

    /// Writes records without a client, and creates the topic if necessary. Each record is a
    /// [NewRecord], or a value as for [NewRecord#of].
    public void seed(String topic, Object... records) {
        seed(topic, Arrays.asList(records));
    }

    /// Writes each item as a record, like [#seed(String, Object...)].
    public void seed(String topic, Collection<?> records) {
        var items = records.stream().map(each -> each instanceof NewRecord full ? full : NewRecord.of(each));
        control.post("/seed?encode=" + usesSchemas, Map.of(topic, items.map(NewRecord::fields).toList()));
    }

    /// Returns the records that a topic has gained **during this test**, as a `read_committed` consumer
    /// sees them, by partition and offset. The topic must exist.
    public List<StoredRecord> records(String topic) {
        return read(topic, "");
    }

    /// Waits until a topic has gained at least this many records **during this test**, and returns them
    /// like [#records].
    public List<StoredRecord> awaitRecords(String topic, int atLeast) {
        return read(topic, path("&at_least=%s&seconds=%s", atLeast, timeout));
    }

    private List<StoredRecord> read(String topic, String wait) {
        String path = path("/records/%s?since_reset=%s&decode=%s", topic, !seesEarlierRecords, usesSchemas);
        return control.get(path + wait).items().stream().map(StoredRecord::new).toList();
    }

    // Consumer groups

    /// Waits until a group is stable, with at least this many members and with partitions to read.
    public void awaitAssigned(String group, int members) {
        control.get(path("/groups/%s?members=%s&seconds=%s", group, members, timeout));
    }

    /// Waits until a group has committed the offsets of all records in its topics.
    public void awaitConsumed(String group) {
        control.get(path("/groups/%s/consumed?seconds=%s", group, timeout));
    }

    /// Returns the number of records whose offsets a group has not committed.
    public long lag(String group) {
        return control.get(path("/groups/%s/lag", group)).get("lag").asLong();
    }

    /// Delivers a group's records to it again.
    public void redeliver(String group) {
        control.post(path("/groups/%s/redeliver", group));
    }

    /// Starts a rebalance.
    public void rebalance(String group) {
        control.post(path("/groups/%s/rebalance", group));
    }

    /// Removes a group's members, so that their next commits fail.
    public void expel(String group) {
        control.post(path("/groups/%s/expel", group));
    }

    // Faults

    /// Selects the requests of an API, such as `"Produce"`, for a fault.
    ///
    /// ```java
    /// Fault fault = kavka.on("Produce").topic("orders").times(2).error("NOT_LEADER_OR_FOLLOWER");
    /// ```
    public Requests on(String api) {
        return new Requests(control, timeout, Map.of("api", api), Requests.ONCE);
    }

    /// Makes the broker refuse connections. Afterwards it is back with its address and data.
    public Disruption outage() {
        control.post("/outage");
        return () -> control.delete("/outage");
    }

    /// Makes the schema registry refuse connections, while the broker stays up.
    public Disruption schemaRegistryOutage() {
        control.post("/schema-registry/outage");
        return () -> control.delete("/schema-registry/outage");
    }

    /// Fills the broker's disk, so that writes fail. Consumers can still read.
    public Disruption fullDisk() {
        control.post("/disk", Map.of("state", "full"));
        return () -> control.post("/disk", Map.of("state", "none"));
    }

    /// A disruption that lasts until it is closed, for a `try` statement with resources.
    public interface Disruption extends AutoCloseable {
        /// Ends the disruption.
        @Override
        void close();
    }

    // Clusters

    /// Returns the id of a partition's leader, or -1 while it has none. Needs a [cluster][KavkaTest#count].
    public int leader(String topic, int partition) {
        return control.get(path("/topics/%s/partitions/%s", topic, partition)).get("leader").asInt();
    }

    /// Crashes a broker of a [cluster][KavkaTest#count].
    public void kill(int broker) {
        control.post(path("/brokers/%s/kill", broker));
    }

    /// Starts a killed broker with its address and data.
    public void start(int broker) {
        control.post(path("/brokers/%s/start", broker));
    }

    // The clock

    /// Returns the broker's time.
    public Instant now() {
        return Instant.ofEpochMilli(control.get("/clock").get("now_ms").asLong());
    }

    /// Moves the broker's clock forward. Records, sessions and transactions expire accordingly.
    public void advanceClock(Duration duration) {
        control.post("/clock", Map.of("seconds", Control.seconds(duration)));
    }

    // Schemas

    /// Returns the URL of a schema registry in memory, which starts on first use.
    public String schemaRegistryUrl() {
        return control.post("/schema-registry").get("url").text();
    }

    /// Registers a schema, and returns its id.
    ///
    /// @param subject `orders-value` for the values of the topic `orders`
    /// @param type `AVRO`, `JSON` or `PROTOBUF`
    /// @param schema the schema's text
    public int registerSchema(String subject, String type, String schema) {
        return control.post(path("/schemas/%s", subject), Map.of("type", type, "schema", schema)).get("id").asInt();
    }

    // Everything else

    /// Describes the topics, groups, faults and recent errors. A failed test shows this text.
    public String report() {
        return control.get("/report/text").get("text").text();
    }

    /// Calls any route of the control API, and returns the response as JSON text.
    ///
    /// ```java
    /// kavka.call("POST", "/topics/orders/partitions", Map.of("count", 2));
    /// ```
    public String call(String method, String path, Map<String, ?> body) {
        return control.send(method, path, body).toString();
    }
}
