import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.serialization.StringDeserializer;

/** The Java counterpart of bench/subscribers.py. Arguments: BOOTSTRAP MAX_WAIT_MS TOPIC... */
public class Subscribers {
    public static void main(String[] arguments) {
        for (String topic : List.of(arguments).subList(2, arguments.length)) {
            Map<String, Object> settings = Map.of(
                "bootstrap.servers", arguments[0],
                "fetch.max.wait.ms", arguments[1],
                "group.id", UUID.randomUUID().toString(),
                "auto.offset.reset", "earliest");
            new Thread(() -> consume(settings, topic)).start();
        }
    }

    static void consume(Map<String, Object> settings, String topic) {
        var text = new StringDeserializer();
        var consumer = new KafkaConsumer<>(settings, text, text);
        consumer.subscribe(List.of(topic));
        while (true) {
            for (var record : consumer.poll(Duration.ofSeconds(1))) {
                // On Linux, this is the same clock as Python's time.monotonic_ns().
                System.out.println(System.nanoTime() - Long.parseLong(record.value()));
            }
        }
    }
}
