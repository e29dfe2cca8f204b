package kavka.junit;

import java.util.ArrayList;
import java.util.List;
import java.util.function.Supplier;
import java.util.stream.Stream;
import org.springframework.core.env.EnumerablePropertySource;
import org.springframework.core.env.Environment;

/// The Spring properties that point to the broker and its schema registry, which starts only if it is used.
///
/// They include each client's own address, which would take precedence and might be a real cluster's.
final class SpringAddresses extends EnumerablePropertySource<Supplier<Kavka>> {
    private static final List<String> CLIENTS = List.of(
            "spring.kafka",
            "spring.kafka.admin",
            "spring.kafka.consumer",
            "spring.kafka.producer",
            "spring.kafka.streams");

    private final List<String> broker = new ArrayList<>();
    private final List<String> registry = new ArrayList<>();

    SpringAddresses(Environment application, Supplier<Kavka> kavka) {
        super("kavka", kavka);
        broker.add("kavka.bootstrap-servers");
        broker.add("spring.embedded.kafka.brokers");
        registry.add("kavka.schema-registry-url");
        for (String client : CLIENTS) {
            broker.add(client + ".bootstrap-servers");
            broker.addAll(namesInUse(application, client, "bootstrap.servers"));
            registry.addAll(namesInUse(application, client, "schema.registry.url"));
        }
    }

    /// Returns the names under which an application passes a setting to a client. Spring has two spellings.
    private static List<String> namesInUse(Environment application, String client, String setting) {
        return Stream.of(client + ".properties." + setting, client + ".properties[" + setting + "]")
                .filter(application::containsProperty)
                .toList();
    }

    @Override
    public String[] getPropertyNames() {
        return Stream.concat(broker.stream(), registry.stream()).toArray(String[]::new);
    }

    @Override
    public Object getProperty(String property) {
        if (broker.contains(property)) {
            return source.get().bootstrapServers();
        }
        return registry.contains(property) ? source.get().schemaRegistryUrl() : null;
    }
}
