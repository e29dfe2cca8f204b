import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * Runs one new producer for each line of its input, all at the same time.
 *
 * <p>See tests/support/pipelining.py for the lines of the input and the output.
 */
public final class Pipelining {
    private static final int VALUE_BYTES = 300;

    public static void main(String[] arguments) throws Exception {
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in));
        for (String line = input.readLine(); line != null; line = input.readLine()) {
            String[] words = line.split(" ");
            new Thread(() -> write(words)).start();
        }
    }

    private static void write(String[] words) {
        String name = words[0];
        String topic = words[1];
        int partitions = Integer.parseInt(words[2]);
        int count = Integer.parseInt(words[3]);
        int pauseMs = Integer.parseInt(words[4]);
        Map<String, Object> settings = new HashMap<>();
        for (String pair : Arrays.copyOfRange(words, 5, words.length)) {
            settings.put(pair.split("=")[0], pair.split("=")[1]);
        }
        boolean isTransactional = settings.containsKey("transactional.id");
        List<String> acknowledged = Collections.synchronizedList(new ArrayList<>());
        List<String> errors = Collections.synchronizedList(new ArrayList<>());
        try (var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer())) {
            if (isTransactional) {
                producer.initTransactions();
                producer.beginTransaction();
            }
            for (int number = 0; number < count; number++) {
                String label = Integer.toString(number);
                String value = String.format("%-" + VALUE_BYTES + "s", name + " " + label);
                producer.send(new ProducerRecord<>(topic, number % partitions, null, value), (metadata, error) -> {
                    if (error == null) acknowledged.add(label);
                    else errors.add(error.getClass().getSimpleName());
                });
                if (pauseMs > 0) Thread.sleep(pauseMs);
            }
            producer.flush();
            if (isTransactional) producer.commitTransaction();
        } catch (Exception error) {
            errors.add(error.getClass().getSimpleName());
            if (isTransactional) acknowledged.clear();
        }
        System.out.println(name + "\t" + String.join(" ", acknowledged) + "\t" + String.join(" ", errors));
    }
}
