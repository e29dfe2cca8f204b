package kavka.junit;

import static java.nio.file.StandardOpenOption.CREATE;
import static java.nio.file.StandardOpenOption.WRITE;

import java.io.IOException;
import java.net.URI;
import java.nio.channels.FileChannel;
import java.nio.channels.FileLock;
import java.nio.file.Path;

/// The running broker that `KAVKA_CONTROL_URL` names, which all test classes have to share.
final class SharedBroker {
    private static final String VARIABLE = "KAVKA_CONTROL_URL";
    private static final String URL = System.getenv().getOrDefault(VARIABLE, "");

    private static Broker broker;
    private static FileLock lock; // never released; without a reference, its file would be closed

    private SharedBroker() {}

    static boolean isNamed() {
        return !URL.isEmpty();
    }

    static synchronized Broker open() {
        if (broker == null) {
            var url = URI.create(URL);
            if (url.getPort() < 0) {
                throw new KavkaException(VARIABLE + " must look like http://127.0.0.1:34089, not " + URL);
            }
            lock = awaitOtherJvms(url.getPort());
            broker = new Broker(() -> url, () -> {});
        }
        return broker;
    }

    /// Gives the broker a class's settings until its next reset, or says why that is impossible.
    static void adapt(Control control, BrokerOptions options) {
        int count = control.get("/connection").get("bootstrap_servers").text().split(",").length;
        if (count < options.count()) {
            throw new KavkaException("@KavkaTest needs %d brokers, but %s has %d. Leave this class out of a sweep"
                    .formatted(options.count(), VARIABLE, count));
        }
        try {
            control.post("/settings", options.settings());
        } catch (KavkaException error) {
            throw new KavkaException("The broker at " + VARIABLE + " cannot take the brokerProperties of @KavkaTest: "
                    + error.getMessage() + ". Pass the setting to 'kavka sweep' with --set");
        }
    }

    /// Locks the port's byte in a file, so that a build's forked JVMs do not reset each other's tests.
    private static FileLock awaitOtherJvms(int port) {
        String name = "kavka-junit-" + System.getProperty("user.name") + ".lock";
        var file = Path.of(System.getProperty("java.io.tmpdir"), name);
        try {
            return FileChannel.open(file, CREATE, WRITE).lock(port, 1, false);
        } catch (IOException error) {
            throw new KavkaException("Cannot lock " + file, error);
        }
    }
}
