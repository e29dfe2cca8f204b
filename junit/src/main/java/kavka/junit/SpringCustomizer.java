package kavka.junit;

import java.nio.file.Path;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import java.util.function.Supplier;
import org.junit.jupiter.api.extension.ExtensionContext;
import org.junit.jupiter.api.extension.ParameterContext;
import org.springframework.beans.factory.support.DefaultListableBeanFactory;
import org.springframework.beans.factory.support.RootBeanDefinition;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.core.env.MapPropertySource;
import org.springframework.test.annotation.DirtiesContext.HierarchyMode;
import org.springframework.test.context.ContextConfigurationAttributes;
import org.springframework.test.context.ContextCustomizer;
import org.springframework.test.context.ContextCustomizerFactory;
import org.springframework.test.context.MergedContextConfiguration;
import org.springframework.test.context.TestContextAnnotationUtils;
import org.springframework.test.context.cache.DefaultCacheAwareContextLoaderDelegate;
import org.springframework.test.context.junit.jupiter.SpringExtension;
import org.springframework.util.FileSystemUtils;
import org.springframework.util.function.SingletonSupplier;

/// The broker of a Spring application context. This class is loaded only in Spring tests.
///
/// Each context has its own broker, because the listeners of a cached context would take records from
/// the current one. Test classes can share a context if their customizers are equal.
record SpringCustomizer(KavkaTest annotation) implements ContextCustomizer {
    private static final String BROKER_BEAN = Broker.class.getName();
    private static final String HANDLE_BEAN = Kavka.class.getName();
    private static final String STATE_PROPERTY = "spring.kafka.streams.state-dir";

    /// The entry point, which Spring finds through `META-INF/spring.factories`.
    static final class Factory implements ContextCustomizerFactory {
        @Override
        public ContextCustomizer createContextCustomizer(Class<?> testClass, List<ContextConfigurationAttributes> all) {
            KavkaTest annotation = TestContextAnnotationUtils.findMergedAnnotation(testClass, KavkaTest.class);
            return annotation == null ? null : new SpringCustomizer(annotation);
        }
    }

    static Broker brokerOf(ExtensionContext test) {
        var context = SpringExtension.getApplicationContext(test);
        context.getBean(HANDLE_BEAN); // prepares the broker, if the context's beans are lazy
        return context.getBean(BROKER_BEAN, Broker.class);
    }

    static boolean autowires(ParameterContext parameter, ExtensionContext test) {
        return new SpringExtension().supportsParameter(parameter, test);
    }

    @Override
    public void customizeContext(ConfigurableApplicationContext context, MergedContextConfiguration configuration) {
        var parent = context.getParent();
        boolean inheritsBroker = parent != null && parent.containsBean(BROKER_BEAN);
        Supplier<Kavka> kavka =
                inheritsBroker ? () -> parent.getBean(HANDLE_BEAN, Kavka.class) : addBroker(context, configuration);
        var environment = context.getEnvironment();
        environment.getPropertySources().addFirst(new SpringAddresses(environment, kavka));
        addStateDirectory(context);
    }

    /// Starts a broker. The result waits for it, so that Spring can read its configuration meanwhile.
    private Supplier<Kavka> addBroker(ConfigurableApplicationContext context, MergedContextConfiguration cacheKey) {
        Broker broker = Broker.open(BrokerOptions.of(annotation));
        // A sweep has only one broker. This context then has to leave the cache before another can use it.
        Runnable evict =
                () -> new DefaultCacheAwareContextLoaderDelegate().closeContext(cacheKey, HierarchyMode.EXHAUSTIVE);
        Supplier<Kavka> kavka = SingletonSupplier.of(() -> {
            broker.assignTo(context, annotation, evict);
            return broker.handle();
        });
        beans(context).registerBeanDefinition(HANDLE_BEAN, new RootBeanDefinition(Kavka.class, kavka));
        beans(context).registerSingleton(BROKER_BEAN, broker);
        // Beans are destroyed in reverse order, so the broker outlasts the application's clients.
        beans(context).registerDisposableBean(BROKER_BEAN, broker::close);
        return kavka;
    }

    /// Gives Kafka Streams an empty directory. Its default one would hold the state of an earlier broker.
    private static void addStateDirectory(ConfigurableApplicationContext context) {
        var directory = Path.of(System.getProperty("java.io.tmpdir"), "kavka-streams-" + UUID.randomUUID());
        var defaults = new MapPropertySource("kavka-streams", Map.of(STATE_PROPERTY, directory.toString()));
        context.getEnvironment().getPropertySources().addLast(defaults);
        beans(context).registerDisposableBean(STATE_PROPERTY, () -> FileSystemUtils.deleteRecursively(directory));
    }

    private static DefaultListableBeanFactory beans(ConfigurableApplicationContext context) {
        return (DefaultListableBeanFactory) context.getBeanFactory();
    }
}
