package kavka.junit;

import java.net.URI;
import java.util.Map;
import java.util.function.Supplier;

/// A broker, and the resets between its users. Its *tenant* is the test, class or application context
/// whose topics it holds.
final class Broker implements AutoCloseable {
    private final Control control;
    private final Kavka handle;
    private final Runnable stop;
    private Object tenant;
    private Runnable evictTenant = () -> {};
    private Object test;

    Broker(Supplier<URI> controlUrl, Runnable stop) {
        this.control = new Control(controlUrl);
        this.handle = new Kavka(control);
        this.stop = stop;
    }

    /// Starts a broker, unless the environment names a running one. The first request waits for it.
    static Broker open(BrokerOptions options) {
        if (SharedBroker.isNamed()) {
            return SharedBroker.open();
        }
        var process = new BrokerProcess(options);
        return new Broker(process::awaitReady, process::close);
    }

    Kavka handle() {
        return handle;
    }

    /// Empties the broker for a new tenant, and creates its topics.
    ///
    /// @param evict stops the tenant's clients when the next tenant comes
    synchronized void assignTo(Object newTenant, KavkaTest annotation, Runnable evict) {
        if (newTenant == tenant) {
            return;
        }
        if (annotation.partitions() != 1 && annotation.topics().length == 0) {
            throw new KavkaException("partitions applies only to the topics of @KavkaTest. Name them, or use "
                    + "brokerProperties = \"num.partitions=" + annotation.partitions() + "\"");
        }
        handle.bootstrapServers(); // fails on Kavka 1.0, which would ignore the parameters of waits
        evictTenant.run();
        evictTenant = evict;
        tenant = null; // in case a topic is rejected
        control.post("/reset");
        if (SharedBroker.isNamed()) {
            SharedBroker.adapt(control, BrokerOptions.of(annotation));
        }
        for (String topic : annotation.topics()) {
            handle.createTopic(topic, annotation.partitions());
        }
        tenant = newTenant;
    }

    /// Ends what earlier tests of the tenant have disrupted, and restarts a sweep's count.
    synchronized void begin(Object newTest) {
        if (newTest != test && newTest != tenant) {
            control.post("/reset", Map.of("keep_data", true));
        }
        test = newTest;
    }

    void removeFaults() {
        control.delete("/faults");
    }

    @Override
    public void close() {
        stop.run();
    }
}
