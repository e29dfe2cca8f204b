package kavka.junit;

import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/// Kafka's own clients, with default settings.
final class Clients {
    private Clients() {}

    static KafkaProducer<String, String> producer(Kavka kavka) {
        var strings = new StringSerializer();
        return new KafkaProducer<>(Map.of("bootstrap.servers", kavka.bootstrapServers()), strings, strings);
    }

    static KafkaConsumer<String, String> consumer(Kavka kavka, String group, String topic) {
        Map<String, Object> settings = Map.of(
                "bootstrap.servers", kavka.bootstrapServers(), "group.id", group, "auto.offset.reset", "earliest");
        var strings = new StringDeserializer();
        var consumer = new KafkaConsumer<>(settings, strings, strings);
        consumer.subscribe(List.of(topic));
        return consumer;
    }

    static List<String> values(List<StoredRecord> records) {
        return records.stream().map(StoredRecord::value).toList();
    }
}
