import java.io.ByteArrayInputStream;
import java.io.ByteArrayOutputStream;
import java.io.DataInputStream;
import java.io.DataOutputStream;
import java.io.EOFException;
import java.io.IOException;
import java.io.InputStream;
import java.io.OutputStream;
import java.io.PrintStream;
import java.lang.reflect.Field;
import java.lang.reflect.InvocationTargetException;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import org.apache.kafka.common.utils.Exit;

/**
 * Runs Kafka's tools one after another in one JVM, because starting a JVM takes longer than running
 * most of them.
 *
 * <p>Each request on standard input consists of the argument count, the main class, its arguments
 * and the tool's input. Strings are length-prefixed. Each response on standard output consists of
 * the exit status, the tool's stdout and stderr, and the names of the threads that it leaked. The
 * program exits at the end of standard input.
 *
 * <p>Exits cannot be intercepted in releases before 0.11. Running a tool's shutdown hooks requires
 * {@code --add-opens java.base/java.lang=ALL-UNNAMED}.
 */
public final class Tools {
    /** Thrown in place of exiting the JVM. */
    @SuppressWarnings("serial")
    private static final class Ended extends Error {
        Ended() {
            super(null, null, false, false);
        }
    }

    /** Captures stdout or stderr. Scala caches the first stream it sees, so this one is reused. */
    private static final class Output extends OutputStream {
        private ByteArrayOutputStream text = new ByteArrayOutputStream();

        @Override
        public synchronized void write(int octet) {
            write(new byte[] {(byte) octet}, 0, 1);
        }

        @Override
        public synchronized void write(byte[] octets, int from, int count) {
            if (status == null) { // a real exit would have prevented later output
                text.write(octets, from, count);
            }
        }

        /** Returns and clears the output written since the last call. */
        synchronized byte[] taken() {
            byte[] all = text.toByteArray();
            text.reset();
            return all;
        }

        PrintStream printer() {
            return new PrintStream(this, true, StandardCharsets.UTF_8);
        }
    }

    /**
     * Reloads a tool and its package for each run, because some tools keep state in static fields.
     * The kafka.admin package is not reloaded, because other code shares it.
     */
    private static final class Fresh extends ClassLoader {
        private final String inside;
        private final boolean isFresh;

        Fresh(String main) {
            super(Tools.class.getClassLoader());
            inside = main.substring(0, main.lastIndexOf('.') + 1);
            isFresh = inside.contains("kafka.") && inside.contains("tools.");
        }

        @Override
        protected synchronized Class<?> loadClass(String name, boolean resolve)
                throws ClassNotFoundException {
            if (!isFresh || !name.startsWith(inside) || name.indexOf('.', inside.length()) >= 0) {
                return super.loadClass(name, resolve);
            }
            Class<?> known = findLoadedClass(name);
            if (known != null) {
                return known;
            }
            try (InputStream code = getResourceAsStream(name.replace('.', '/') + ".class")) {
                if (code == null) {
                    throw new ClassNotFoundException(name);
                }
                byte[] all = code.readAllBytes();
                return defineClass(name, all, 0, all.length);
            } catch (IOException unreadable) {
                throw new ClassNotFoundException(name, unreadable);
            }
        }
    }

    /** The status of the first exit call. Some tools catch the error and exit again. */
    private static volatile Integer status;

    private static void end(int code) {
        if (status == null) {
            status = code;
        }
        throw new Ended();
    }

    public static void main(String[] none) throws Exception {
        DataInputStream requests = new DataInputStream(System.in);
        DataOutputStream responses = new DataOutputStream(System.out);
        @SuppressWarnings("resource")
        Output out = new Output(), err = new Output();
        System.setOut(out.printer());
        System.setErr(err.printer());
        Exit.setExitProcedure((code, message) -> end(code));
        Exit.setHaltProcedure((code, message) -> end(code));
        while (true) {
            int count;
            try {
                count = requests.readInt();
            } catch (EOFException end) {
                Runtime.getRuntime().halt(0);
                return;
            }
            String[] texts = new String[count];
            for (int i = 0; i < count; i++) {
                texts[i] = new String(read(requests), StandardCharsets.UTF_8);
            }
            System.setIn(new ByteArrayInputStream(read(requests)));
            Set<Thread> before = Thread.getAllStackTraces().keySet();
            responses.writeInt(run(texts));
            System.out.flush();
            System.err.flush();
            write(responses, out.taken());
            write(responses, err.taken());
            write(responses, started(before).getBytes(StandardCharsets.UTF_8));
            responses.flush();
        }
    }

    private static int run(String[] texts) throws ReflectiveOperationException {
        status = null;
        String[] arguments = Arrays.copyOfRange(texts, 1, texts.length);
        try {
            Fresh loader = new Fresh(texts[0]);
            Thread.currentThread().setContextClassLoader(loader);
            loader.loadClass(texts[0])
                    .getMethod("main", String[].class)
                    .invoke(null, (Object) arguments);
        } catch (InvocationTargetException thrown) {
            if (status == null) {
                thrown.getCause().printStackTrace();
                status = 1;
            }
        }
        int first = status == null ? 0 : status;
        status = null;
        runShutdownHooks();
        return first;
    }

    /** Runs the tool's shutdown hooks, which usually close its client. */
    private static void runShutdownHooks() throws ReflectiveOperationException {
        Field field = Class.forName("java.lang.ApplicationShutdownHooks").getDeclaredField("hooks");
        field.setAccessible(true);
        @SuppressWarnings("unchecked")
        Map<Thread, Thread> hooks = (Map<Thread, Thread>) field.get(null);
        List<Thread> all = new ArrayList<>(hooks.keySet());
        hooks.clear();
        all.forEach(Thread::start);
        for (Thread hook : all) {
            try {
                hook.join();
            } catch (InterruptedException nobodyDoes) {
                throw new AssertionError(nobodyDoes);
            }
        }
    }

    /**
     * Returns the names of leaked threads. Ignores metrics threads, and admin clients, which some
     * tools leave open but which stay idle.
     */
    private static String started(Set<Thread> before) throws InterruptedException {
        Set<Thread> now = new HashSet<>(Thread.getAllStackTraces().keySet());
        now.removeAll(before);
        now.removeIf(thread -> thread.getName().contains("admin-client"));
        now.removeIf(thread -> thread.getName().startsWith("metrics-meter-tick-thread"));
        List<String> names = new ArrayList<>();
        for (Thread thread : now) {
            if (names.isEmpty()) {
                thread.join(500); // ZooKeeper's client does not wait for its threads when it closes
            }
            if (thread.isAlive()) {
                names.add(thread.getName());
            }
        }
        return String.join(", ", names);
    }

    private static byte[] read(DataInputStream requests) throws IOException {
        return requests.readNBytes(requests.readInt());
    }

    private static void write(DataOutputStream responses, byte[] text) throws IOException {
        responses.writeInt(text.length);
        responses.write(text);
    }
}
