import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.AcknowledgeType;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;

/**
 * A KafkaShareConsumer that runs one command per input line, and prints one line for each.
 *
 * <p>Arguments: bootstrap servers, and the name of both the topic and the group. "poll" prints the
 * first records that arrive within a second, as partition:offset:delivery count. "ACCEPT" and
 * "RELEASE" acknowledge all of those records, and print the errors. "OBEY" does the same with the
 * acknowledge type that each record's value names.
 */
public final class ShareWorker {
    public static void main(String[] arguments) throws Exception {
        Map<String, Object> settings = Map.of(
            "bootstrap.servers", arguments[0],
            "group.id", arguments[1],
            "share.acknowledgement.mode", "explicit");
        var bytes = new ByteArrayDeserializer();
        var commands = new BufferedReader(new InputStreamReader(System.in));
        try (var consumer = new KafkaShareConsumer<>(settings, bytes, bytes)) {
            consumer.subscribe(List.of(arguments[1]));
            List<ConsumerRecord<byte[], byte[]>> held = new ArrayList<>();
            for (String command; (command = commands.readLine()) != null; ) {
                List<String> words = new ArrayList<>();
                if (command.equals("poll")) {
                    held.clear();
                    consumer.poll(Duration.ofSeconds(1)).forEach(held::add);
                    held.forEach(
                        r -> words.add(r.partition() + ":" + r.offset() + ":" + r.deliveryCount().get()));
                } else {
                    for (var record : held) {
                        String type = command.equals("OBEY") ? new String(record.value()) : command;
                        consumer.acknowledge(record, AcknowledgeType.valueOf(type));
                    }
                    consumer.commitSync().values().forEach(
                        error -> error.ifPresent(e -> words.add(e.getClass().getSimpleName())));
                }
                System.out.println(String.join(" ", words));
            }
        }
    }
}
