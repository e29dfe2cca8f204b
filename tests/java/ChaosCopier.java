import java.time.Duration;
import java.util.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.errors.RebalanceInProgressException;
import org.apache.kafka.common.serialization.*;

/** For each input line "SERVERS COUNT", copies that many distinct values from "in" to "out". */
public class ChaosCopier {
    public static void main(String[] arguments) {
        try (var input = new Scanner(System.in)) {
            while (input.hasNext()) {
                try {
                    copy(input.next(), input.nextInt());
                    System.out.println("ok");
                } catch (Exception error) {
                    System.out.println(error);
                }
            }
        }
    }

    static void copy(String servers, int count) throws Exception {
        Map<String, Object> config = Map.of(
            "bootstrap.servers", servers, "group.id", "g", "auto.offset.reset", "earliest",
            "enable.auto.commit", false, "heartbeat.interval.ms", 200);
        var copied = new HashSet<String>();
        try (var consumer = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer());
             var producer = new KafkaProducer<>(config, new StringSerializer(), new StringSerializer())) {
            consumer.subscribe(List.of("in"));
            while (copied.size() < count) {
                var records = consumer.poll(Duration.ofMillis(100));
                for (var each : records) {
                    if (copied.add(each.value())) producer.send(new ProducerRecord<>("out", each.value())).get();
                }
                try {
                    if (!records.isEmpty()) consumer.commitSync();
                } catch (CommitFailedException | RebalanceInProgressException moved) {
                    // The records are delivered again.
                }
            }
        }
    }
}
