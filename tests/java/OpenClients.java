import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.ConsumerRecords;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** The Java counterpart of tests/rehearsal/open_clients/driver.py, which has the protocol. */
public final class OpenClients {
    private static final String TOPIC = "events";
    private static final Duration POLL = Duration.ofSeconds(1);
    private static final Map<String, Object> CONNECTION = new HashMap<>();
    private static AutoCloseable client;

    public static void main(String[] arguments) throws Exception {
        CONNECTION.put("bootstrap.servers", arguments[1]);
        if (arguments.length > 2) {
            CONNECTION.putAll(Map.of(
                "security.protocol", "SASL_SSL",
                "ssl.truststore.type", "PEM",
                "ssl.truststore.location", arguments[2],
                "sasl.mechanism", "SCRAM-SHA-512",
                "sasl.jaas.config", "org.apache.kafka.common.security.scram.ScramLoginModule required"
                    + " username=\"admin\" password=\"" + arguments[3] + "\";"));
        }
        var commands = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = commands.readLine()) != null; ) {
            List<String> words = List.of(line.split(" "));
            try {
                System.out.println("ok " + run(arguments[0], words.get(0), words.subList(1, words.size())));
            } catch (Exception error) {
                System.out.println("error " + error.toString().replace('\n', ' '));
            }
        }
        Runtime.getRuntime().halt(0);
    }

    @SuppressWarnings("unchecked")
    private static String run(String role, String verb, List<String> words) throws Exception {
        switch (verb) {
            case "open" -> client = open(role, words.get(0));
            case "close" -> client.close();
            case "init" -> ((KafkaProducer<?, ?>) client).initTransactions();
            case "begin" -> ((KafkaProducer<?, ?>) client).beginTransaction();
            case "commit" -> ((KafkaProducer<?, ?>) client).commitTransaction();
            case "abort" -> ((KafkaProducer<?, ?>) client).abortTransaction();
            case "send" -> ((KafkaProducer<String, String>) client)
                .send(new ProducerRecord<>(TOPIC, Integer.valueOf(words.get(0)), null, words.get(1)))
                .get();
            case "create" -> ((Admin) client)
                .createTopics(List.of(new NewTopic(words.get(0), 1, (short) 1))).all().get();
            case "delete" -> ((Admin) client).deleteTopics(words).all().get();
            case "poll" -> {
                ConsumerRecords<?, ?> records = client instanceof KafkaShareConsumer<?, ?> worker
                    ? worker.poll(POLL)
                    : ((KafkaConsumer<?, ?>) client).poll(POLL);
                List<String> values = new ArrayList<>();
                records.forEach(record -> values.add((String) record.value()));
                return String.join(" ", values);
            }
            default -> throw new IllegalArgumentException(verb);
        }
        return "";
    }

    private static AutoCloseable open(String role, String name) {
        var settings = new HashMap<>(CONNECTION);
        var text = new StringDeserializer();
        switch (role) {
            case "admin":
                return Admin.create(settings);
            case "idempotent", "transactional":
                settings.put("delivery.timeout.ms", 31_000);
                if (role.equals("transactional")) {
                    settings.put("transactional.id", name);
                }
                return new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer());
            case "share":
                settings.put("group.id", name);
                var worker = new KafkaShareConsumer<>(settings, text, text);
                worker.subscribe(List.of(TOPIC));
                return worker;
            default:
                settings.putAll(Map.of(
                    "group.id", name,
                    "group.protocol", role,
                    "auto.offset.reset", "earliest",
                    "isolation.level", "read_committed"));
                var consumer = new KafkaConsumer<>(settings, text, text);
                consumer.subscribe(List.of(TOPIC));
                return consumer;
        }
    }
}
