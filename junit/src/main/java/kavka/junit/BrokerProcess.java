package kavka.junit;

import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.concurrent.TimeUnit.SECONDS;

import java.io.IOException;
import java.io.UncheckedIOException;
import java.net.URI;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;

/// A running `kavka serve --ephemeral`. It watches this JVM, and so exits even if the JVM is killed.
final class BrokerProcess implements AutoCloseable {
    static final String COMMAND_PROPERTY = "kavka.command";
    private static final String READY = "{\"control\"";
    private static final int START_SECONDS = 60;
    private static final int STOP_SECONDS = 10;

    private final Process process;
    private final CompletableFuture<URI> controlUrl = new CompletableFuture<>();
    private final StringBuffer earlyOutput = new StringBuffer();

    BrokerProcess(BrokerOptions options) {
        String program = System.getProperty(COMMAND_PROPERTY, "kavka");
        var command = new ArrayList<>(List.of(program, "serve", "--ephemeral"));
        command.addAll(options.arguments());
        try {
            // Inherited streams would bypass Surefire's capture, and disturb its channel to Maven.
            process = new ProcessBuilder(command).redirectErrorStream(true).start();
        } catch (IOException error) {
            throw new KavkaException(
                    """
                    Cannot run '%s'. Install Kavka with 'pip install .' in a clone of its repository, or from its \
                    wheel. Then put 'kavka' on the PATH, or name it in a system property: -D%s=/path/to/kavka"""
                            .formatted(program, COMMAND_PROPERTY),
                    error);
        }
        Thread.ofPlatform().name("kavka-output").daemon().start(this::readOutput);
    }

    /// Waits until the broker is ready, and returns the URL of its control API.
    URI awaitReady() {
        try {
            return controlUrl.orTimeout(START_SECONDS, SECONDS).join();
        } catch (CompletionException error) {
            close();
            throw new KavkaException("Kavka did not start:\n" + earlyOutput, error.getCause());
        }
    }

    private void readOutput() {
        try (var output = process.inputReader(UTF_8)) {
            output.lines().forEach(this::onLine);
        } catch (IOException | UncheckedIOException _) {
            // Stopping the process closes its stream.
        }
        controlUrl.completeExceptionally(new IOException("The process has ended"));
    }

    private void onLine(String line) {
        if (controlUrl.isDone()) {
            System.err.println(line);
        } else if (line.startsWith(READY)) {
            System.err.print(earlyOutput);
            controlUrl.complete(URI.create(Json.parse(line).get("control").text()));
        } else {
            earlyOutput.append(line).append('\n');
        }
    }

    @Override
    public void close() {
        process.destroy();
        process.onExit().completeOnTimeout(process, STOP_SECONDS, SECONDS).join().destroyForcibly();
    }
}
