import java.io.BufferedOutputStream;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Future;
import java.util.zip.CRC32;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.clients.producer.RecordMetadata;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * The Java clients of the soak test, one thread each. The argument is the bootstrap servers.
 * tests/soak/clients.py describes the commands on standard input and the events on standard output.
 */
public final class Soak {
    private static final int LARGEST = 5_000_000;
    private static final byte[] NOISE = new byte[2 * LARGEST];
    private static final PrintStream OUT =
            new PrintStream(new BufferedOutputStream(System.out, 1 << 16));
    private static final Set<String> STOPPED = ConcurrentHashMap.newKeySet();
    private static String bootstrap;
    /** The offsets read last, by group, because partitions move between a group's members. */
    private static final Map<Object, Map<TopicPartition, Long>> LAST_READ = new ConcurrentHashMap<>();

    private final String name;
    private final List<String> arguments = new ArrayList<>();
    private final Map<String, Object> settings = new HashMap<>();
    private final Random random;
    private int sequence;

    private Soak(String[] words) {
        name = words[1];
        random = new Random(name.hashCode());
        settings.put("bootstrap.servers", bootstrap);
        for (String word : Arrays.copyOfRange(words, 2, words.length)) {
            String[] setting = word.split("=", 2);
            if (setting.length == 2) {
                settings.put(setting[0], setting[1]);
            } else {
                arguments.add(word);
            }
        }
    }

    public static void main(String[] arguments) throws Exception {
        bootstrap = arguments[0];
        new Random(0).nextBytes(NOISE);
        BufferedReader commands = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = commands.readLine()) != null; ) {
            String[] words = line.split(" ");
            if (words[0].equals("stop")) {
                STOPPED.add(words[1]);
            } else {
                new Thread(() -> new Soak(words).run(words[0])).start();
            }
        }
        System.exit(0);
    }

    private void run(String command) {
        try {
            switch (command) {
                case "produce" -> produce(arguments.get(0), Long.parseLong(arguments.get(1)));
                case "transact" -> transact(arguments.get(0));
                case "consume" -> consume(arguments);
                default -> throw new IllegalArgumentException(command);
            }
        } catch (Throwable failure) {
            fail(failure);
        }
        OUT.println("done " + name);
        OUT.flush();
    }

    private void produce(String topic, long backlog) throws Exception {
        try (KafkaProducer<String, byte[]> producer = newProducer()) {
            for (long sent = 0; sent < backlog; ) {
                int size = sequence == 0 ? LARGEST : drawSize();
                send(producer, topic, size);
                sent += size;
            }
            producer.flush();
            OUT.println("backlog " + name);
            while (isRunning()) {
                send(producer, topic, between(100, 2_000));
                Thread.sleep(10);
            }
        }
    }

    private void send(KafkaProducer<String, byte[]> producer, String topic, int size) {
        ProducerRecord<String, byte[]> record = newRecord(topic, size);
        String key = record.key();
        producer.send(record, (stored, failure) -> {
            if (failure == null) {
                report("acked", topic, stored.partition(), stored.offset(), key);
            } else {
                fail(failure);
            }
        });
    }

    private void transact(String topic) throws Exception {
        try (KafkaProducer<String, byte[]> producer = newProducer()) {
            producer.initTransactions();
            while (isRunning()) {
                producer.beginTransaction();
                Map<String, Future<RecordMetadata>> sent = new HashMap<>();
                for (int count = 1 + random.nextInt(3); count > 0; count--) {
                    ProducerRecord<String, byte[]> record = newRecord(topic, between(100, 2_000));
                    sent.put(record.key(), producer.send(record));
                }
                producer.flush();
                boolean commit = random.nextInt(5) > 0;
                if (commit) {
                    producer.commitTransaction();
                } else {
                    producer.abortTransaction();
                }
                for (Map.Entry<String, Future<RecordMetadata>> each : sent.entrySet()) {
                    RecordMetadata stored = each.getValue().get();
                    String event = commit ? "acked" : "aborted";
                    report(event, topic, stored.partition(), stored.offset(), each.getKey());
                }
            }
        }
    }

    private void consume(List<String> topics) {
        try (KafkaConsumer<String, byte[]> consumer =
                new KafkaConsumer<>(settings, new StringDeserializer(), new ByteArrayDeserializer())) {
            consumer.subscribe(topics);
            while (isRunning()) {
                for (ConsumerRecord<String, byte[]> read : poll(consumer)) {
                    if (ByteBuffer.wrap(read.value()).getInt() != checksum(read.key(), read.value())) {
                        throw new IllegalStateException("corrupt record " + read.key());
                    }
                    lastRead().put(new TopicPartition(read.topic(), read.partition()), read.offset());
                    report("read", read.topic(), read.partition(), read.offset(), read.key());
                }
            }
        }
    }

    /**
     * Polls, and recovers from a race in the 4.3 client with group.protocol=consumer: its network
     * thread can invalidate a position for a new leader while FetchCollector is advancing it.
     */
    private Iterable<ConsumerRecord<String, byte[]>> poll(KafkaConsumer<String, byte[]> consumer) {
        try {
            return consumer.poll(Duration.ofMillis(200));
        } catch (IllegalStateException failure) {
            if (!"Cannot set a new position without a valid current position".equals(failure.getMessage())) {
                throw failure;
            }
            failure.printStackTrace();
            // The failed poll has dropped the records that it had collected from other partitions.
            // Going back further than the last read would hide records that were skipped earlier.
            consumer.assignment().forEach(each -> consumer.seek(each, lastRead().getOrDefault(each, 0L)));
            return List.of();
        }
    }

    private Map<TopicPartition, Long> lastRead() {
        return LAST_READ.computeIfAbsent(settings.get("group.id"), group -> new ConcurrentHashMap<>());
    }

    private KafkaProducer<String, byte[]> newProducer() {
        return new KafkaProducer<>(settings, new StringSerializer(), new ByteArraySerializer());
    }

    private ProducerRecord<String, byte[]> newRecord(String topic, int size) {
        String key = name + ":" + sequence++;
        int start = random.nextInt(LARGEST);
        byte[] value = Arrays.copyOfRange(NOISE, start, start + size);
        ByteBuffer.wrap(value).putInt(checksum(key, value));
        return new ProducerRecord<>(topic, key, value);
    }

    private int drawSize() {
        int kind = random.nextInt(2_000);
        if (kind == 0) {
            return between(1_000_000, LARGEST);
        }
        return kind < 20 ? between(2_000, 200_000) : between(100, 2_000);
    }

    private int between(int low, int high) {
        return low + random.nextInt(high - low + 1);
    }

    private static int checksum(String key, byte[] value) {
        CRC32 crc = new CRC32();
        crc.update(key.getBytes(StandardCharsets.UTF_8));
        crc.update(value, 4, value.length - 4);
        return (int) crc.getValue();
    }

    /** Flushes the events, so that they arrive once per loop, and checks for a stop command. */
    private boolean isRunning() {
        OUT.flush();
        return !STOPPED.contains(name);
    }

    private void report(String event, String topic, int partition, long offset, String key) {
        OUT.println(event + " " + name + " " + topic + " " + partition + " " + offset + " " + key);
    }

    private void fail(Throwable failure) {
        failure.printStackTrace();
        OUT.println("error " + name + " " + failure.toString().replace('\n', ' '));
        OUT.flush();
    }
}
