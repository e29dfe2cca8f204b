package kavka.junit;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNull;

import java.util.List;
import org.junit.jupiter.api.Test;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.kafka.autoconfigure.KafkaConfigBuilder;
import org.springframework.boot.kafka.autoconfigure.KafkaProperties;
import org.springframework.boot.test.context.SpringBootTest;
import org.springframework.test.annotation.DirtiesContext;

/// An application's own addresses, in each of Spring's spellings, give way to the broker's.
@KavkaTest
@DirtiesContext
@SpringBootTest(
        properties = {
            "spring.kafka.listener.auto-startup=false",
            "spring.kafka.properties.bootstrap.servers=127.0.0.1:1",
            "spring.kafka.producer.properties[bootstrap.servers]=127.0.0.1:1",
            "spring.kafka.consumer.properties[schema.registry.url]=http://127.0.0.1:1",
            "spring.kafka.producer.properties.schema.registry.url=http://127.0.0.1:1"
        })
class SpringAddressesTest {
    private final KafkaConfigBuilder configs;

    SpringAddressesTest(@Autowired KafkaProperties properties) {
        configs = KafkaConfigBuilder.of(properties);
    }

    @Test
    void noClientKeepsItsBroker(Kavka kavka) {
        for (var client : List.of(configs.consumer().build(), configs.producer().build())) {
            Object servers = client.get("bootstrap.servers");
            assertEquals(kavka.bootstrapServers(), servers instanceof List<?> list ? list.getFirst() : servers);
        }
    }

    @Test
    void noClientKeepsItsRegistry(Kavka kavka) {
        for (var client : List.of(configs.consumer().build(), configs.producer().build())) {
            assertEquals(kavka.schemaRegistryUrl(), client.get("schema.registry.url"));
        }
        assertNull(configs.admin().build().get("schema.registry.url"));
    }
}
