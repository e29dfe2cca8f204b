package kavka.junit;

import java.nio.file.Path;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import org.junit.jupiter.api.extension.ExtensionContext;
import org.junit.jupiter.api.extension.ParameterContext;
import org.springframework.beans.factory.support.DefaultSingletonBeanRegistry;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.core.env.ConfigurableEnvironment;
import org.springframework.core.env.MapPropertySource;
import org.springframework.core.env.PropertySource;
import org.springframework.test.annotation.DirtiesContext.HierarchyMode;
import org.springframework.test.context.ContextConfigurationAttributes;
import org.springframework.test.context.ContextCustomizer;
import org.springframework.test.context.ContextCustomizerFactory;
import org.springframework.test.context.MergedContextConfiguration;
import org.springframework.test.context.TestContextAnnotationUtils;
import org.springframework.test.context.cache.DefaultCacheAwareContextLoaderDelegate;
import org.springframework.test.context.junit.jupiter.SpringExtension;
import org.springframework.util.FileSystemUtils;

/// The broker of a Spring application context. No other class of the extension refers to Spring.
///
/// Each context has its own broker, because the listeners of a cached context would take records from
/// the current one. Test classes can share a context if their customizers are equal.
record SpringCustomizer(KavkaTest annotation) implements ContextCustomizer {
    private static final String BROKER_BEAN = Broker.class.getName();
    private static final String REGISTRY_PROPERTY = "kavka.schema-registry-url";
    private static final String STATE_PROPERTY = "spring.kafka.streams.state-dir";
    // A client's own address would take precedence over the common one, and might be a real cluster's.
    private static final List<String> ADDRESS_PROPERTIES = List.of(
            "kavka.bootstrap-servers",
            "spring.embedded.kafka.brokers",
            "spring.kafka.bootstrap-servers",
            "spring.kafka.admin.bootstrap-servers",
            "spring.kafka.consumer.bootstrap-servers",
            "spring.kafka.producer.bootstrap-servers",
            "spring.kafka.streams.bootstrap-servers");
    private static final List<String> REGISTRY_PROPERTIES = List.of(
            "spring.kafka.properties.schema.registry.url",
            "spring.kafka.consumer.properties.schema.registry.url",
            "spring.kafka.producer.properties.schema.registry.url",
            "spring.kafka.streams.properties.schema.registry.url");

    /// The entry point, which Spring finds through `META-INF/spring.factories`.
    static final class Factory implements ContextCustomizerFactory {
        @Override
        public ContextCustomizer createContextCustomizer(Class<?> testClass, List<ContextConfigurationAttributes> all) {
            KavkaTest annotation = TestContextAnnotationUtils.findMergedAnnotation(testClass, KavkaTest.class);
            return annotation == null ? null : new SpringCustomizer(annotation);
        }
    }

    static Broker brokerOf(ExtensionContext test) {
        return SpringExtension.getApplicationContext(test).getBean(BROKER_BEAN, Broker.class);
    }

    static boolean autowires(ParameterContext parameter, ExtensionContext test) {
        return new SpringExtension().supportsParameter(parameter, test);
    }

    @Override
    public void customizeContext(ConfigurableApplicationContext context, MergedContextConfiguration configuration) {
        boolean inheritsBroker = context.getParent() != null && context.getParent().containsBean(BROKER_BEAN);
        Broker broker = inheritsBroker
                ? context.getParent().getBean(BROKER_BEAN, Broker.class)
                : addBroker(context, configuration);
        addAddresses(context.getEnvironment(), broker.handle());
        addStateDirectory(context);
    }

    private Broker addBroker(ConfigurableApplicationContext context, MergedContextConfiguration configuration) {
        Broker broker = Broker.open(BrokerOptions.of(annotation));
        // A sweep has only one broker. This context then has to leave the cache before another can use it.
        Runnable evict =
                () -> new DefaultCacheAwareContextLoaderDelegate().closeContext(configuration, HierarchyMode.EXHAUSTIVE);
        broker.assignTo(context, annotation, evict);
        beans(context).registerSingleton(BROKER_BEAN, broker);
        beans(context).registerSingleton(Kavka.class.getName(), broker.handle());
        // Beans are destroyed in reverse order, so the broker outlasts the application's clients.
        beans(context).registerDisposableBean(BROKER_BEAN, broker::close);
        return broker;
    }

    private static void addAddresses(ConfigurableEnvironment environment, Kavka kavka) {
        var addresses = new HashMap<String, Object>();
        String servers = kavka.bootstrapServers();
        ADDRESS_PROPERTIES.forEach(name -> addresses.put(name, servers));
        REGISTRY_PROPERTIES.stream()
                .filter(environment::containsProperty)
                .forEach(name -> addresses.put(name, kavka.schemaRegistryUrl()));
        environment.getPropertySources().addFirst(new MapPropertySource("kavka", addresses));
        environment.getPropertySources().addFirst(new PropertySource<>("kavka-registry", kavka) {
            @Override
            public Object getProperty(String property) { // starts the registry only if the application uses it
                return property.equals(REGISTRY_PROPERTY) ? kavka.schemaRegistryUrl() : null;
            }
        });
    }

    /// Gives Kafka Streams an empty directory. Its default one would hold the state of an earlier broker.
    private static void addStateDirectory(ConfigurableApplicationContext context) {
        var directory = Path.of(System.getProperty("java.io.tmpdir"), "kavka-streams-" + UUID.randomUUID());
        var defaults = new MapPropertySource("kavka-streams", Map.of(STATE_PROPERTY, directory.toString()));
        context.getEnvironment().getPropertySources().addLast(defaults);
        beans(context).registerDisposableBean(STATE_PROPERTY, () -> FileSystemUtils.deleteRecursively(directory));
    }

    private static DefaultSingletonBeanRegistry beans(ConfigurableApplicationContext context) {
        return (DefaultSingletonBeanRegistry) context.getBeanFactory();
    }
}
