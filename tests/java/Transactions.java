import java.util.Map;
import java.util.Scanner;
import java.util.concurrent.ExecutionException;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringSerializer;

/** Commits each line of standard input to a topic in its own transaction, and prints the outcome. */
public class Transactions {
    public static void main(String[] args) throws Exception {
        Map<String, Object> config = Map.of("bootstrap.servers", args[0], "transactional.id", args[1]);
        try (var producer = new KafkaProducer<>(config, new StringSerializer(), new StringSerializer())) {
            producer.initTransactions();
            for (var lines = new Scanner(System.in); lines.hasNextLine(); ) {
                producer.beginTransaction();
                try {
                    producer.send(new ProducerRecord<>(args[1], lines.nextLine())).get();
                    producer.commitTransaction();
                    System.out.println("committed");
                } catch (ExecutionException error) {
                    producer.abortTransaction();
                    System.out.println("aborted");
                }
            }
        }
    }
}
