package kavka.junit;

import java.util.List;
import java.util.function.Supplier;
import java.util.stream.Stream;
import org.springframework.core.env.EnumerablePropertySource;
import org.springframework.core.env.Environment;

/// The Spring properties that point to the broker and its schema registry, which starts only if it is used.
///
/// They include each client's own address, which would take precedence and might be a real cluster's.
final class SpringAddresses extends EnumerablePropertySource<Supplier<Kavka>> {
    private static final List<String> BROKER = List.of(
            "kavka.bootstrap-servers",
            "spring.embedded.kafka.brokers",
            "spring.kafka.bootstrap-servers",
            "spring.kafka.admin.bootstrap-servers",
            "spring.kafka.consumer.bootstrap-servers",
            "spring.kafka.producer.bootstrap-servers",
            "spring.kafka.streams.bootstrap-servers");
    private static final List<String> REGISTRY_IF_SET = List.of(
            "spring.kafka.properties.schema.registry.url",
            "spring.kafka.consumer.properties.schema.registry.url",
            "spring.kafka.producer.properties.schema.registry.url",
            "spring.kafka.streams.properties.schema.registry.url");

    private final List<String> registry;

    SpringAddresses(Environment application, Supplier<Kavka> kavka) {
        super("kavka", kavka);
        var overridden = REGISTRY_IF_SET.stream().filter(application::containsProperty);
        registry = Stream.concat(Stream.of("kavka.schema-registry-url"), overridden).toList();
    }

    @Override
    public String[] getPropertyNames() {
        return Stream.concat(BROKER.stream(), registry.stream()).toArray(String[]::new);
    }

    @Override
    public Object getProperty(String property) {
        if (BROKER.contains(property)) {
            return source.get().bootstrapServers();
        }
        return registry.contains(property) ? source.get().schemaRegistryUrl() : null;
    }
}
