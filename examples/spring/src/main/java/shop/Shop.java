package shop;

import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.kstream.Consumed;
import org.apache.kafka.streams.kstream.KStream;
import org.apache.kafka.streams.kstream.Produced;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.context.annotation.Bean;
import org.springframework.kafka.annotation.BackOff;
import org.springframework.kafka.annotation.EnableKafkaStreams;
import org.springframework.kafka.annotation.KafkaListener;
import org.springframework.kafka.annotation.RetryableTopic;
import org.springframework.kafka.core.KafkaTemplate;

/** A shop that bills orders, with a retry topic, and counts each customer's visits with Kafka Streams. */
@SpringBootApplication
@EnableKafkaStreams
public class Shop {
    private final KafkaTemplate<String, String> kafka;
    private final Set<String> attempted = ConcurrentHashMap.newKeySet();

    Shop(KafkaTemplate<String, String> kafka) {
        this.kafka = kafka;
    }

    static void main(String[] arguments) {
        SpringApplication.run(Shop.class, arguments);
    }

    @RetryableTopic(attempts = "3", backOff = @BackOff(delay = 100))
    @KafkaListener(topics = "orders", groupId = "billing")
    void bill(String order) {
        charge(order);
        kafka.send("invoices", order, "invoice for " + order).join();
    }

    /** A payment service that always declines gold, and declines coffee at the first attempt. */
    private void charge(String order) {
        boolean isFirstAttempt = attempted.add(order);
        if (order.equals("gold") || (order.equals("coffee") && isFirstAttempt)) {
            throw new IllegalStateException("payment declined");
        }
    }

    @Bean
    KStream<String, String> visitCounts(StreamsBuilder builder) {
        var strings = Serdes.String();
        var counts = builder.stream("visits", Consumed.with(strings, strings))
                .groupByKey()
                .count()
                .toStream()
                .mapValues(count -> count.toString());
        counts.to("visit-counts", Produced.with(strings, strings));
        return counts;
    }
}
