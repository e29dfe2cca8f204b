import java.util.List;
import java.util.Map;
import java.util.concurrent.ExecutionException;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.TransactionDescription;
import org.apache.kafka.clients.admin.TransactionState;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * Commits numbered transactions with the ids "commit" and "timeout", to the topics of these names.
 *
 * <p>Arguments: bootstrap servers, number of transactions. The producer "timeout" first lets a
 * transaction time out and aborts it. Any other exception ends the program.
 */
public final class Rollover {
    public static void main(String[] arguments) throws Exception {
        String bootstrap = arguments[0];
        try (Admin admin = Admin.create(Map.of("bootstrap.servers", bootstrap))) {
            for (String id : new String[] {"commit", "timeout"}) {
                Map<String, Object> settings = Map.of(
                        "bootstrap.servers", bootstrap,
                        "transactional.id", id,
                        "transaction.timeout.ms", id.equals("timeout") ? 5000 : 60000);
                try (KafkaProducer<String, String> producer =
                        new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer())) {
                    producer.initTransactions();
                    if (id.equals("timeout")) {
                        timeOut(producer, admin, id);
                    }
                    for (int number = 0; number < Integer.parseInt(arguments[1]); number++) {
                        producer.beginTransaction();
                        producer.send(new ProducerRecord<>(id, Integer.toString(number)));
                        // The sender thread looks for unsent batches before it takes the next request.
                        // If it is preempted in between, EndTxn overtakes an unflushed record.
                        producer.flush();
                        producer.commitTransaction();
                    }
                }
                TransactionDescription last = describe(admin, id);
                System.out.println(id + " " + last.producerId() + " " + last.producerEpoch());
            }
        }
    }

    private static void timeOut(KafkaProducer<String, String> producer, Admin admin, String id)
            throws Exception {
        producer.beginTransaction();
        producer.send(new ProducerRecord<>(id, "aborted")).get();
        while (describe(admin, id).state() != TransactionState.COMPLETE_ABORT) {
            Thread.sleep(100);
        }
        try {
            producer.send(new ProducerRecord<>(id, "fenced")).get();
        } catch (ExecutionException expected) {
            producer.abortTransaction();
            return;
        }
        throw new IllegalStateException("a record was accepted after the timeout");
    }

    private static TransactionDescription describe(Admin admin, String id) throws Exception {
        return admin.describeTransactions(List.of(id)).description(id).get();
    }
}
