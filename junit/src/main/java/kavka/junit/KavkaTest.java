package kavka.junit;

import java.lang.annotation.Documented;
import java.lang.annotation.ElementType;
import java.lang.annotation.Inherited;
import java.lang.annotation.Retention;
import java.lang.annotation.RetentionPolicy;
import java.lang.annotation.Target;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.parallel.ResourceLock;

/// A test class with a Kafka-compatible broker, which its methods get as a [Kavka] parameter.
///
/// ```java
/// @KavkaTest
/// class BillingTest {
///     @Test
///     void anOrderIsBilled(Kavka kavka) {
///         kavka.seed("orders", "tea");
///         billOneOrder(kavka.bootstrapServers());
///         assertEquals("invoice for tea", kavka.awaitRecords("invoices", 1).getFirst().value());
///     }
/// }
/// ```
///
/// Without Spring, all classes share one broker, which is emptied before each test. In a Spring
/// test, the broker and its topics live as long as the application context, whose
/// `spring.kafka.bootstrap-servers` points to it. Faults end with each test. A failure gains the
/// broker's report as a suppressed exception.
///
/// Subclasses and `@Nested` classes inherit the annotation. If JUnit runs tests in parallel, those
/// with this annotation take turns.
///
/// The broker is the program `kavka` on the path, or the one that the system property
/// `kavka.command` names. If the environment has `KAVKA_CONTROL_URL`, as under `kavka sweep`, the
/// tests use that running broker instead.
@Documented
@Inherited
@Retention(RetentionPolicy.RUNTIME)
@Target(ElementType.TYPE)
@ExtendWith(KavkaExtension.class)
@ResourceLock("kavka.junit.KavkaTest")
public @interface KavkaTest {
    /// The topics that exist from the start. Others are created on first use.
    String[] topics() default {};

    /// The number of partitions in each of the [#topics].
    int partitions() default 1;

    /// Broker settings, such as `"num.partitions=3"`. Classes share a broker only if these are equal.
    String[] brokerProperties() default {};

    /// The number of brokers. More than one form a cluster.
    int count() default 1;

    /// Whether topics, groups and schemas stay from one test of the class to the next, as they always
    /// do with Spring. A `@BeforeAll` method can use the broker only if they do.
    boolean keepTopics() default false;
}
