package kavka.junit;

import static kavka.junit.Clients.values;
import static kavka.junit.Runs.assertMentions;
import static kavka.junit.Runs.assertPasses;
import static kavka.junit.Runs.failures;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.DynamicTest.dynamicTest;

import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.concurrent.TimeoutException;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.DynamicTest;
import org.junit.jupiter.api.Nested;
import org.junit.jupiter.api.RepeatedTest;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.TestFactory;
import org.junit.jupiter.api.Timeout;

/// The resets between tests, and the report of a failure.
class LifecycleTest {
    @KavkaTest(topics = "orders", partitions = 3, brokerProperties = "message.max.bytes = 5000")
    static class Emptied {
        Emptied(Kavka kavka) {
            kavka.seed("orders", NewRecord.of("constructor").partition(2));
        }

        @BeforeEach
        void seed(Kavka kavka) {
            kavka.seed("orders", NewRecord.of("before").partition(2));
        }

        @RepeatedTest(2)
        void hasOnlyItsOwnRecords(Kavka kavka) {
            assertEquals(List.of("constructor", "before"), values(kavka.withEarlierRecords().records("orders")));
            assertEquals(2, kavka.records("orders").size());
            kavka.outage();
        }

        @Nested
        class Inner {
            @Test
            void hasTheSettings(Kavka kavka) throws Exception {
                try (var producer = Clients.producer(kavka)) {
                    var large = new ProducerRecord<String, String>("orders", "x".repeat(6000));
                    assertMentions("RecordTooLarge", assertThrows(Exception.class, producer.send(large)::get));
                }
                hasOnlyItsOwnRecords(kavka);
            }
        }
    }

    static class Inherited extends Emptied {
        Inherited(Kavka kavka) {
            super(kavka);
        }
    }

    @Test
    void eachTestStartsEmptyAndHealthy() {
        assertPasses(6, Emptied.class, Inherited.class);
    }

    @KavkaTest(keepTopics = true)
    static class Kept {
        @BeforeAll
        static void seed(Kavka kavka) {
            kavka.seed("prices", "tea");
        }

        @RepeatedTest(2)
        void seesTheSeedOnlyOnRequest(Kavka kavka) {
            assertEquals(List.of("tea"), values(kavka.withEarlierRecords().records("prices")));
            assertThrows(AssertionError.class, () -> kavka.withTimeout(Duration.ZERO).awaitRecords("prices", 1));
            kavka.outage();
        }

        @Nested
        class Inner {
            @Test
            void sharesTheTopics(Kavka kavka) {
                seesTheSeedOnlyOnRequest(kavka);
            }
        }
    }

    static class KeptAgain extends Kept {}

    @Test
    void keptTopicsLastForTheirClass() {
        assertPasses(6, Kept.class, KeptAgain.class);
    }

    @KavkaTest
    static class SeededInVain {
        @BeforeAll
        static void seed(Kavka kavka) {}

        @Test
        void test() {}
    }

    @KavkaTest(partitions = 3)
    static class PartitionsOfNothing {
        @Test
        void test() {}
    }

    @KavkaTest(brokerProperties = "num.partitions")
    static class SettingWithoutValue extends PartitionsOfNothing {}

    @KavkaTest(brokerProperties = "num.partitions=many")
    static class InvalidSetting extends PartitionsOfNothing {}

    @Test
    void whatCannotBeHonouredIsRefused() {
        assertMentions("keepTopics = true", failures(SeededInVain.class).getFirst());
        assertMentions("num.partitions=3", failures(PartitionsOfNothing.class).getFirst());
        assertMentions("NAME=VALUE", failures(SettingWithoutValue.class).getFirst());
        assertMentions("num.partitions", failures(InvalidSetting.class).getFirst());
    }

    @KavkaTest
    static class Failing {
        @BeforeEach
        void seed(Kavka kavka) {
            kavka.seed("orders", "tea");
            kavka.on("Produce").disconnect();
        }

        @Test
        void a() {
            Thread.currentThread().interrupt();
            throw new IllegalStateException("broken");
        }

        @Test
        @Timeout(1)
        void b(Kavka kavka) {
            kavka.awaitRecords("invoices", 1);
        }

        @TestFactory
        DynamicTest c() {
            return dynamicTest("dynamic", this::a);
        }

        @Nested
        class Afterwards {
            @Test
            void passes() {}

            @AfterEach
            void fail() {
                a();
            }
        }
    }

    @Test
    void aFailureKeepsItsTypeAndGainsTheReport() {
        List<Throwable> failures = failures(Failing.class);
        var own = IllegalStateException.class;
        assertEquals(List.of(own, TimeoutException.class, own, own), failures.stream().map(Object::getClass).toList());
        assertEquals("broken", failures.getFirst().getMessage());
        for (Throwable failure : failures) {
            Throwable report = List.of(failure.getSuppressed()).getLast();
            assertMentions("orders: end offsets 1", report);
            assertMentions("fired 0 times", report);
        }
    }

    @KavkaTest
    static class LeavesAFault {
        @Test
        void test(Kavka kavka) {
            kavka.on("Produce").always().error("TOPIC_AUTHORIZATION_FAILED");
        }

        @AfterEach
        void flush(Kavka kavka) throws Exception {
            try (var producer = Clients.producer(kavka)) {
                producer.send(new ProducerRecord<>("orders", "tea")).get();
            }
        }
    }

    @KavkaTest
    static class LeavesAnInterrupt {
        @Test
        void test() {
            Thread.currentThread().interrupt();
        }
    }

    @Test
    void anInterruptFailsNoTest() {
        assertPasses(1, LeavesAnInterrupt.class);
    }

    @Test
    void faultsEndBeforeClientsAreClosed() {
        assertPasses(1, LeavesAFault.class);
    }

    @KavkaTest
    static class Busy {
        @RepeatedTest(10)
        void isAlone(Kavka kavka) {
            kavka.createTopic("orders", 1);
            kavka.seed("orders", "tea");
            assertEquals(1, kavka.records("orders").size());
        }
    }

    static class AlsoBusy extends Busy {}

    @Test
    void parallelTestsTakeTurns() {
        var parallel = Map.of(
                "junit.jupiter.execution.parallel.enabled", "true",
                "junit.jupiter.execution.parallel.mode.default", "concurrent",
                "junit.jupiter.execution.parallel.config.strategy", "fixed",
                "junit.jupiter.execution.parallel.config.fixed.parallelism", "4");
        Runs.assertPassed(20, Runs.run(parallel, Busy.class, AlsoBusy.class));
    }
}
