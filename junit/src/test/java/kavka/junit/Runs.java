package kavka.junit;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.MethodOrderer;
import org.junit.jupiter.api.MethodOrderer.MethodName;
import org.junit.platform.engine.TestExecutionResult;
import org.junit.platform.engine.discovery.DiscoverySelectors;
import org.junit.platform.testkit.engine.EngineExecutionResults;
import org.junit.platform.testkit.engine.EngineTestKit;

/// Runs of sample classes, which Surefire itself leaves out because they are static member classes.
final class Runs {
    private Runs() {}

    static EngineExecutionResults run(Map<String, String> settings, Class<?>... classes) {
        return EngineTestKit.engine("junit-jupiter")
                .configurationParameter(MethodOrderer.DEFAULT_ORDER_PROPERTY_NAME, MethodName.class.getName())
                .configurationParameters(settings)
                .selectors(DiscoverySelectors.selectClasses(classes))
                .execute();
    }

    static List<Throwable> failures(EngineExecutionResults results) {
        return results.allEvents().failed().stream()
                .map(event -> event.getRequiredPayload(TestExecutionResult.class).getThrowable().orElseThrow())
                .toList();
    }

    static List<Throwable> failures(Class<?>... classes) {
        return failures(run(Map.of(), classes));
    }

    static void assertPasses(int tests, Class<?>... classes) {
        assertPassed(tests, run(Map.of(), classes));
    }

    static void assertPassed(int tests, EngineExecutionResults results) {
        for (Throwable failure : failures(results)) {
            throw new AssertionError("A sample has failed: " + failure, failure);
        }
        assertEquals(tests, results.testEvents().succeeded().count());
    }

    static void assertMentions(String expected, Throwable failure) {
        assertTrue(failure.getMessage().contains(expected), failure::toString);
    }
}
