package kavka.junit;

import static org.junit.platform.commons.support.AnnotationSupport.findAnnotation;
import static org.junit.platform.commons.support.AnnotationSupport.findRepeatableAnnotations;
import static org.junit.platform.commons.support.AnnotationSupport.isAnnotated;

import java.util.Arrays;
import java.util.stream.Stream;
import org.junit.jupiter.api.extension.AfterTestExecutionCallback;
import org.junit.jupiter.api.extension.BeforeEachCallback;
import org.junit.jupiter.api.extension.DynamicTestInvocationContext;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.extension.ExtensionContext;
import org.junit.jupiter.api.extension.ExtensionContext.Namespace;
import org.junit.jupiter.api.extension.InvocationInterceptor;
import org.junit.jupiter.api.extension.LifecycleMethodExecutionExceptionHandler;
import org.junit.jupiter.api.extension.ParameterContext;
import org.junit.jupiter.api.extension.ParameterResolutionException;
import org.junit.jupiter.api.extension.ParameterResolver;
import org.junit.jupiter.api.extension.TestExecutionExceptionHandler;
import org.opentest4j.TestAbortedException;

/// The JUnit extension behind [KavkaTest].
final class KavkaExtension
        implements ParameterResolver,
                BeforeEachCallback,
                AfterTestExecutionCallback,
                TestExecutionExceptionHandler,
                LifecycleMethodExecutionExceptionHandler,
                InvocationInterceptor {
    private static final Namespace NAMESPACE = Namespace.create(KavkaExtension.class);
    private static final String SPRING_EXTENSION = "org.springframework.test.context.junit.jupiter.SpringExtension";

    /// Lets a constructor run in its test's context, so that what it seeds belongs to that test.
    @Override
    public ExtensionContextScope getTestInstantiationExtensionContextScope(ExtensionContext root) {
        return ExtensionContextScope.TEST_METHOD;
    }

    @Override
    public boolean supportsParameter(ParameterContext parameter, ExtensionContext context) {
        if (parameter.getParameter().getType() != Kavka.class) {
            return false;
        }
        return !(usesSpring(context) && SpringCustomizer.autowires(parameter, context));
    }

    @Override
    public Kavka resolveParameter(ParameterContext parameter, ExtensionContext context) {
        return prepare(context).handle();
    }

    @Override
    public void beforeEach(ExtensionContext context) {
        prepare(context);
    }

    /// Removes the faults now, because they could keep clients and application contexts from closing.
    @Override
    public void afterTestExecution(ExtensionContext context) {
        despiteInterrupt(() -> prepare(context).removeFaults());
    }

    /// Returns the broker of a test or class, and resets it if this is the first call for that context.
    private static Broker prepare(ExtensionContext context) {
        Broker broker = usesSpring(context) ? SpringCustomizer.brokerOf(context) : plainBroker(context);
        if (context.getTestMethod().isPresent()) {
            broker.begin(context);
        }
        context.getStore(NAMESPACE).put(Kavka.class, broker.handle());
        return broker;
    }

    private static Broker plainBroker(ExtensionContext context) {
        ExtensionContext annotated = annotatedClass(context);
        KavkaTest annotation = findAnnotation(annotated.getRequiredTestClass(), KavkaTest.class).orElseThrow();
        if (context.getTestMethod().isEmpty() && !annotation.keepTopics()) {
            throw new ParameterResolutionException("The broker is emptied before each test, so whatever a class "
                    + "sets up once would be lost. Take Kavka in @BeforeEach, or use @KavkaTest(keepTopics = true)");
        }
        // The root's store closes its brokers when the run ends.
        var store = context.getRoot().getStore(NAMESPACE);
        Broker broker = store.computeIfAbsent(BrokerOptions.of(annotation), Broker::open, Broker.class);
        broker.assignTo(annotation.keepTopics() ? annotated : context, annotation, () -> {});
        return broker;
    }

    private static ExtensionContext annotatedClass(ExtensionContext context) {
        return classes(context)
                .filter(each -> isAnnotated(each.getRequiredTestClass(), KavkaTest.class))
                .findFirst()
                .orElseThrow();
    }

    /// Compares names, because Spring need not be on the class path.
    private static boolean usesSpring(ExtensionContext context) {
        return classes(context)
                .flatMap(each -> findRepeatableAnnotations(each.getRequiredTestClass(), ExtendWith.class).stream())
                .flatMap(extendWith -> Arrays.stream(extendWith.value()))
                .anyMatch(extension -> extension.getName().equals(SPRING_EXTENSION));
    }

    /// Returns the contexts of a test's class and of the classes around it, innermost first.
    private static Stream<ExtensionContext> classes(ExtensionContext context) {
        return Stream.iterate(context, each -> each.getParent().isPresent(), each -> each.getParent().orElseThrow())
                .filter(each -> each.getElement().orElse(null) instanceof Class);
    }

    @Override
    public void handleTestExecutionException(ExtensionContext context, Throwable failure) throws Throwable {
        throw withReport(context, failure);
    }

    @Override
    public void handleBeforeAllMethodExecutionException(ExtensionContext context, Throwable failure) throws Throwable {
        throw withReport(context, failure);
    }

    @Override
    public void handleBeforeEachMethodExecutionException(ExtensionContext context, Throwable failure) throws Throwable {
        throw withReport(context, failure);
    }

    @Override
    public void handleAfterEachMethodExecutionException(ExtensionContext context, Throwable failure) throws Throwable {
        throw withReport(context, failure);
    }

    @Override
    public void interceptDynamicTest(
            Invocation<Void> test, DynamicTestInvocationContext details, ExtensionContext context) throws Throwable {
        try {
            test.proceed();
        } catch (Throwable failure) {
            throw withReport(context, failure);
        }
    }

    private static Throwable withReport(ExtensionContext context, Throwable failure) {
        Kavka kavka = context.getStore(NAMESPACE).get(Kavka.class, Kavka.class);
        if (kavka != null && !(failure instanceof TestAbortedException)) {
            try {
                despiteInterrupt(() -> failure.addSuppressed(new BrokerReport(kavka.report())));
            } catch (KavkaException unavailable) {
                failure.addSuppressed(unavailable);
            }
        }
        return failure;
    }

    /// Runs requests on a test's thread, which the test may have left interrupted.
    private static void despiteInterrupt(Runnable requests) {
        boolean wasInterrupted = Thread.interrupted();
        try {
            requests.run();
        } finally {
            if (wasInterrupted) {
                Thread.currentThread().interrupt();
            }
        }
    }
}
