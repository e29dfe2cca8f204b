package kavka.junit;

import static kavka.junit.Clients.values;
import static kavka.junit.Runs.assertMentions;
import static kavka.junit.Runs.assertPasses;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNotSame;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertThrows;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Nested;
import org.junit.jupiter.api.RepeatedTest;
import org.junit.jupiter.api.RepetitionInfo;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.condition.DisabledIfEnvironmentVariable;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.test.context.SpringBootTest;
import org.springframework.context.ApplicationContext;
import org.springframework.core.env.Environment;
import org.springframework.test.annotation.DirtiesContext;
import org.springframework.test.annotation.DirtiesContext.ClassMode;
import org.springframework.test.context.TestPropertySource;

/// The brokers of Spring Boot's application contexts.
class SpringTest {
    @KavkaTest(topics = "orders")
    @SpringBootTest(properties = "spring.kafka.consumer.bootstrap-servers=127.0.0.1:1")
    abstract static class Sample {
        @Autowired
        Kavka kavka;

        @Autowired
        Environment environment;

        void assertBills(String order) {
            kavka.seed("orders", order);
            String invoice = environment.getProperty("shop", "plain") + " " + order;
            assertEquals(List.of(invoice), values(kavka.awaitRecords("invoices", 1)));
            kavka.awaitConsumed("billing");
        }

        int invoices() {
            return kavka.withEarlierRecords().records("invoices").size();
        }
    }

    @TestPropertySource(properties = "shop=kept")
    static class Kept extends Sample {
        @BeforeAll
        static void seed(Kavka kavka) {
            kavka.seed("prices", "tea");
        }

        @RepeatedTest(2)
        void waitsForItsOwnInvoice(RepetitionInfo repetition) {
            assertBills("order " + repetition.getCurrentRepetition());
            assertEquals(repetition.getCurrentRepetition(), invoices());
            kavka.on("Produce").always().error("TOPIC_AUTHORIZATION_FAILED");
        }

        @Nested
        class Inner {
            @Test
            void sharesTheBroker(Kavka parameter, @Autowired Kavka autowired) {
                assertSame(kavka, parameter);
                assertSame(kavka, autowired);
                assertEquals(List.of("tea"), values(kavka.withEarlierRecords().records("prices")));
                assertEquals(kavka.schemaRegistryUrl(), environment.getProperty("kavka.schema-registry-url"));
            }
        }
    }

    @Test
    void topicsLastAsLongAsTheContext() {
        assertPasses(3, Kept.class);
    }

    static class First extends Sample {
        static ApplicationContext lastContext;

        @Test
        void bills(ApplicationContext context) {
            lastContext = context;
            assertBills("tea");
        }
    }

    static class FirstAgain extends First {}

    @TestPropertySource(properties = {"shop=other", "spring.kafka.properties.schema.registry.url=http://127.0.0.1:1"})
    static class Other extends Sample {
        @Test
        void startsEmpty() {
            assertBills("milk");
            assertEquals(1, invoices());
            String registry = environment.getProperty("spring.kafka.properties.schema.registry.url");
            assertEquals(kavka.schemaRegistryUrl(), registry);
        }
    }

    @KavkaTest
    static class WithoutSpring {
        @Test
        void startsEmpty(Kavka kavka) {
            assertFalse(kavka.report().contains("billing"), kavka::report);
        }
    }

    @Test
    void contextsDoNotMeet() {
        assertPasses(1, First.class);
        ApplicationContext cached = First.lastContext;
        assertPasses(1, FirstAgain.class);
        assertSame(cached, First.lastContext);

        assertPasses(3, WithoutSpring.class, Other.class, FirstAgain.class);
        if (SharedBroker.isNamed()) {
            assertNotSame(cached, First.lastContext);
        } else {
            assertSame(cached, First.lastContext);
        }
    }

    @TestPropertySource(properties = "shop=dirty")
    @DirtiesContext(classMode = ClassMode.BEFORE_EACH_TEST_METHOD)
    static class Dirty extends Sample {
        @RepeatedTest(2)
        void startsEmpty() {
            assertBills("tea");
            assertEquals(1, invoices());
        }
    }

    @Test
    void aDirtyContextLosesItsTopics() {
        assertPasses(2, Dirty.class);
    }

    @TestPropertySource(properties = "shop=failing")
    @DirtiesContext
    static class Failing extends Sample {
        static Kavka handle;
        static Path state;

        @Test
        void fails() throws IOException {
            handle = kavka;
            state = Files.createDirectory(Path.of(environment.getRequiredProperty("spring.kafka.streams.state-dir")));
            assertBills("tea");
            throw new IllegalStateException();
        }
    }

    @Test
    @DisabledIfEnvironmentVariable(named = "KAVKA_CONTROL_URL", matches = ".+")
    void aFailureHasTheReportAndAClosedContextLeavesNothing() {
        Throwable failure = Runs.failures(Failing.class).getFirst();
        assertEquals(IllegalStateException.class, failure.getClass());
        assertMentions("billing: Stable, lag 0", failure.getSuppressed()[0]);
        assertThrows(KavkaException.class, Failing.handle::report);
        assertFalse(Files.exists(Failing.state));
    }
}
