package kavka.junit;

import static kavka.junit.BrokerProcess.COMMAND_PROPERTY;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import java.io.File;
import java.nio.file.Path;
import java.util.HashSet;
import java.util.Map;
import java.util.Set;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.condition.DisabledIfEnvironmentVariable;

/// The start and the end of the broker's process.
@Timeout(120)
@DisabledIfEnvironmentVariable(named = "KAVKA_CONTROL_URL", matches = ".+")
class ProcessTest {
    private static final Set<Kavka> HANDLES = new HashSet<>();

    @KavkaTest
    static class First {
        @Test
        void test(Kavka kavka) {
            HANDLES.add(kavka);
        }
    }

    @KavkaTest(topics = "orders")
    static class Second extends First {}

    @Test
    void oneBrokerServesTheRunAndEndsWithIt() {
        Runs.assertPasses(2, First.class, Second.class);
        assertEquals(1, HANDLES.size());
        Runs.assertMentions("does not respond", assertThrows(KavkaException.class, HANDLES.iterator().next()::report));
    }

    @Test
    void aMissingProgramSaysHowToInstallIt() {
        String command = System.getProperty(COMMAND_PROPERTY, "kavka");
        System.setProperty(COMMAND_PROPERTY, "no-such-kavka");
        try {
            Throwable failure = Runs.failures(First.class).getFirst();
            Runs.assertMentions("Cannot run 'no-such-kavka'. Install Kavka with 'pip install", failure);
        } finally {
            System.setProperty(COMMAND_PROPERTY, command);
        }
    }

    /// A JVM with a broker, but with neither JUnit nor Spring.
    static class Parent {
        static void main() throws InterruptedException {
            Broker.open(new BrokerOptions(1, Map.of())).handle().report();
            IO.println("ready");
            Thread.sleep(Long.MAX_VALUE);
        }
    }

    @Test
    void theBrokerEndsWithAKilledJvm() throws Exception {
        Process jvm = new ProcessBuilder(
                        Path.of(System.getProperty("java.home"), "bin", "java").toString(),
                        "-D" + COMMAND_PROPERTY + "=" + System.getProperty(COMMAND_PROPERTY, "kavka"),
                        "--class-path=target/classes" + File.pathSeparator + "target/test-classes",
                        Parent.class.getName())
                .redirectError(ProcessBuilder.Redirect.DISCARD)
                .start();
        ProcessHandle broker;
        try {
            assertEquals("ready", jvm.inputReader().readLine());
            broker = jvm.children().findFirst().orElseThrow();
        } finally {
            jvm.destroyForcibly();
        }
        broker.onExit().get();
    }
}
