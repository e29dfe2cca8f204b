import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.BitSet;
import java.util.HashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Properties;
import java.util.Random;
import java.util.concurrent.atomic.LongAccumulator;
import java.util.concurrent.locks.LockSupport;
import org.HdrHistogram.Histogram;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.errors.WakeupException;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.common.utils.Bytes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.kstream.Consumed;
import org.apache.kafka.streams.kstream.Materialized;
import org.apache.kafka.streams.state.KeyValueStore;

/**
 * The Java side of bench/clients.py: producers and consumers in one JVM, which stays warm.
 *
 * <p>Each input line has a command, a session name and key=value arguments, separated by tabs.
 * The response to each command is one line of JSON.
 */
public class Clients {
    static final int KEYS = 10_000;
    static final int VALUES = 997; // enough that a batch rarely has one twice
    static final int KEY_SUFFIX_MAX = 30;
    static final int RECORDS_PER_HEADERS = 4; // among varied records
    static final byte[] TRACE_ID = new byte[16];
    static final byte[] EVENT_TYPE = "updated".getBytes();
    static final List<String> STATUSES = List.of("created", "paid", "shipped", "cancelled");
    static final long TICK_NANOS = 500_000;
    static final long DRAIN_NANOS = 60_000_000_000L;

    public static void main(String[] arguments) throws Exception {
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> fail(error));
        Map<String, Session> sessions = new HashMap<>();
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = input.readLine()) != null; ) {
            String[] fields = line.split("\t");
            String response = "{}";
            switch (fields[0]) {
                case "open" -> sessions.put(fields[1], new Session(fields));
                case "start" -> sessions.get(fields[1]).start();
                case "finish" -> response = sessions.get(fields[1]).finish();
                case "close" -> sessions.remove(fields[1]).close();
                default -> throw new IllegalArgumentException(line);
            }
            System.out.println(response);
        }
        Runtime.getRuntime().halt(0);
    }

    static void fail(Throwable error) {
        error.printStackTrace();
        Runtime.getRuntime().halt(1);
    }

    /** Returns the arguments whose key starts with the prefix, without that prefix. */
    static Properties section(String[] fields, String prefix) {
        Properties found = new Properties();
        for (String field : fields) {
            if (field.startsWith(prefix)) {
                String[] pair = field.substring(prefix.length()).split("=", 2);
                found.put(pair[0], pair[1]);
            }
        }
        return found;
    }

    /** Returns a value that compresses to about a half. */
    static byte[] noisyValue(Random random, int length) {
        var noise = new byte[length / 2];
        random.nextBytes(noise);
        return Arrays.copyOf(noise, length);
    }

    /** Returns JSON orders with the same field names and different values, cut to the length. */
    static byte[] jsonValue(Random random, int length) {
        var text = new StringBuilder();
        while (text.length() < length) {
            text.append(String.format(
                    Locale.ROOT,
                    "{\"order\":\"%016x\",\"customer\":%d,\"status\":\"%s\",\"currency\":\"EUR\","
                            + "\"items\":[{\"sku\":\"A-%05d\",\"quantity\":%d,\"price\":%.2f}]}",
                    random.nextLong(),
                    random.nextInt(1_000_000),
                    STATUSES.get(random.nextInt(STATUSES.size())),
                    random.nextInt(100_000),
                    random.nextInt(1, 10),
                    random.nextDouble(500)));
        }
        return Arrays.copyOf(text.toString().getBytes(), length);
    }

    /** Starts an application that stores each key's latest value, and writes every update. */
    static KafkaStreams startStreams(Properties settings, String input, String output) {
        var store = Materialized.<byte[], byte[], KeyValueStore<Bytes, byte[]>>as("latest");
        var builder = new StreamsBuilder();
        builder.stream(input, Consumed.with(Serdes.ByteArray(), Serdes.ByteArray()))
                .groupByKey()
                .reduce((earlier, later) -> later, store.withCachingDisabled())
                .toStream()
                .to(output);
        var streams = new KafkaStreams(builder.build(), settings);
        streams.start();
        return streams;
    }

    /** Producers and an optional consumer. A value starts with its due time and its number. */
    static class Session {
        final String topic;
        final String consumedTopic;
        final int rate;
        final boolean varied;
        final long transactionNanos; // 0 without transactions
        final byte[][] values = new byte[VALUES][];
        final byte[][] keys = new byte[KEYS][];
        final List<KafkaProducer<byte[], byte[]>> producers = new ArrayList<>();
        final LongAccumulator slowestAck = new LongAccumulator(Math::max, 0);
        final BitSet received = new BitSet();
        final Histogram endToEnd = new Histogram(3);
        KafkaConsumer<byte[], byte[]> consumer;
        KafkaStreams streams;
        Thread reader;
        Thread writer;
        volatile boolean sending;
        int distinct;
        int next;
        int first;
        long began;
        boolean inTransaction;

        Session(String[] fields) throws Exception {
            Properties load = section(fields, "load.");
            topic = load.getProperty("topic");
            consumedTopic = load.getProperty("output", topic);
            transactionNanos = Long.parseLong(load.getProperty("transaction.ms", "0")) * 1_000_000;
            rate = Integer.parseInt(load.getProperty("rate"));
            int size = Integer.parseInt(load.getProperty("size"));
            varied = Boolean.parseBoolean(load.getProperty("varied"));
            boolean json = Boolean.parseBoolean(load.getProperty("json"));
            var random = new Random(1);
            for (int number = 0; number < VALUES; number++) {
                int length = varied ? random.nextInt(size / 5, size * 9 / 5 + 1) : size;
                values[number] = json ? jsonValue(random, length) : noisyValue(random, length);
            }
            if (Boolean.parseBoolean(load.getProperty("keyed"))) {
                for (int number = 0; number < KEYS; number++) {
                    String suffix = varied ? "-".repeat(random.nextInt(KEY_SUFFIX_MAX + 1)) : "";
                    keys[number] = ("key-" + number + suffix).getBytes();
                }
            }
            var serializer = new ByteArraySerializer();
            Properties producing = section(fields, "producer.");
            while (producers.size() < Integer.parseInt(load.getProperty("producers"))) {
                producers.add(new KafkaProducer<>(producing, serializer, serializer));
            }
            if (transactionNanos > 0) {
                producers.forEach(KafkaProducer::initTransactions);
            }
            Properties application = section(fields, "streams.");
            if (!application.isEmpty()) {
                streams = startStreams(application, topic, consumedTopic);
            }
            Properties settings = section(fields, "consumer.");
            if (!settings.isEmpty()) {
                var deserializer = new ByteArrayDeserializer();
                consumer = new KafkaConsumer<>(settings, deserializer, deserializer);
                reader = new Thread(this::read);
                reader.start();
            }
            // One record per partition opens the connections and waits for the group's assignment.
            int partitions = producers.get(0).partitionsFor(topic).size();
            for (int partition = 0; partition < partitions; partition++) {
                send(partition, System.nanoTime());
            }
            drain();
        }

        synchronized void start() {
            endToEnd.reset();
            slowestAck.reset();
            first = next;
            sending = true;
            began = System.nanoTime();
            writer = new Thread(this::write);
            writer.start();
        }

        String finish() throws InterruptedException {
            long stopped = System.nanoTime();
            sending = false;
            writer.join();
            int missing = drain();
            synchronized (this) {
                return String.format(
                        Locale.ROOT,
                        "{\"records\": %d, \"missing\": %d, \"sending\": %f, \"seconds\": %f,"
                                + " \"p99\": %f, \"slowest\": %f, \"slowest_ack\": %f}",
                        next - first,
                        missing,
                        (stopped - began) / 1e9,
                        (System.nanoTime() - began) / 1e9,
                        endToEnd.getValueAtPercentile(99) / 1e9,
                        endToEnd.getMaxValue() / 1e9,
                        slowestAck.get() / 1e9);
            }
        }

        void close() throws InterruptedException {
            producers.forEach(KafkaProducer::close);
            if (streams != null) {
                streams.close();
                streams.cleanUp();
            }
            if (consumer != null) {
                consumer.wakeup();
                reader.join();
            }
        }

        void write() {
            long commitAt = began + transactionNanos;
            while (sending) {
                long now = System.nanoTime();
                long due = rate == 0 ? now : began + (next - first) * 1_000_000_000L / rate;
                // Going by the due time gives a slow broker as many transactions as a fast one.
                if (inTransaction && due >= commitAt) {
                    commit();
                    commitAt += transactionNanos;
                } else if (due <= now) {
                    send(null, due);
                } else {
                    LockSupport.parkNanos(Math.max(due - now, TICK_NANOS));
                }
            }
        }

        void commit() {
            producers.forEach(KafkaProducer::commitTransaction);
            inTransaction = false;
        }

        void send(Integer partition, long due) {
            if (transactionNanos > 0 && !inTransaction) {
                producers.forEach(KafkaProducer::beginTransaction);
                inTransaction = true;
            }
            var producer = producers.get(next % producers.size());
            byte[] value = values[next % VALUES];
            // The producer copies the value before send() returns.
            ByteBuffer.wrap(value).putLong(due).putInt(next);
            var record = new ProducerRecord<>(topic, partition, keys[next++ % KEYS], value);
            if (varied && next % RECORDS_PER_HEADERS == 0) {
                record.headers().add("trace-id", TRACE_ID).add("type", EVENT_TYPE);
            }
            producer.send(record, (metadata, error) -> {
                if (error != null) {
                    fail(error);
                }
                slowestAck.accumulate(System.nanoTime() - due);
            });
        }

        /** Waits for the records in flight and returns how many the consumer has not received. */
        int drain() throws InterruptedException {
            producers.forEach(KafkaProducer::flush);
            if (inTransaction) {
                commit();
            }
            if (consumer == null) {
                return 0;
            }
            long deadline = System.nanoTime() + DRAIN_NANOS;
            synchronized (this) {
                while (distinct < next && System.nanoTime() < deadline) {
                    wait(2);
                }
                return next - distinct;
            }
        }

        void read() {
            consumer.subscribe(List.of(consumedTopic));
            try {
                while (true) {
                    receive(consumer.poll(Duration.ofSeconds(1)));
                }
            } catch (WakeupException closing) {
                consumer.close();
            }
        }

        synchronized void receive(Iterable<ConsumerRecord<byte[], byte[]>> records) {
            long now = System.nanoTime();
            for (var record : records) {
                ByteBuffer header = ByteBuffer.wrap(record.value());
                long due = header.getLong();
                int number = header.getInt();
                if (!received.get(number)) {
                    received.set(number);
                    distinct++;
                    endToEnd.recordValue(now - due);
                }
            }
        }
    }
}
