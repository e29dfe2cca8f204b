import java.time.Duration;
import java.util.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.*;

/** Prints what a client sees. Arguments: bootstrap servers, and a group protocol or "producer". */
public class EventClient {
    public static void main(String[] arguments) throws Exception {
        Map<String, Object> config = new HashMap<>(Map.of("bootstrap.servers", arguments[0]));
        if (arguments[1].equals("producer")) produce(config);
        else consume(config, arguments[1]);
    }

    static void produce(Map<String, Object> config) throws Exception {
        config.put("transactional.id", "writer");
        try (var producer = new KafkaProducer<>(config, new StringSerializer(), new StringSerializer())) {
            producer.initTransactions();
            producer.beginTransaction();
            producer.send(new ProducerRecord<>("orders", "zombie")).get();
            System.out.println("written");
            System.in.read();
            producer.commitTransaction();
        } catch (KafkaException error) {
            System.out.println(error);
        }
    }

    static void consume(Map<String, Object> config, String protocol) {
        config.putAll(Map.of("group.id", "billing", "client.id", "app", "group.protocol", protocol,
            "auto.commit.interval.ms", 100));
        if (protocol.equals("classic")) config.put("heartbeat.interval.ms", 100);
        try (var consumer = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(List.of("orders"), new ConsumerRebalanceListener() {
                public void onPartitionsAssigned(Collection<TopicPartition> partitions) {
                    if (!partitions.isEmpty()) System.out.println("assigned");
                }

                public void onPartitionsRevoked(Collection<TopicPartition> partitions) {}
            });
            while (true) {
                consumer.poll(Duration.ofMillis(50)).forEach(each -> System.out.println(each.value()));
            }
        }
    }
}
