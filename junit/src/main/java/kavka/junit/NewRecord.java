package kavka.junit;

import java.time.Instant;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;

/// A record for [Kavka#seed(String, Object...)] that has more than a value. It is immutable.
///
/// ```java
/// kavka.seed("orders", NewRecord.of("tea").key("alice").header("source", "web"));
/// ```
public final class NewRecord {
    private final Map<String, Object> fields;

    private NewRecord(Map<String, Object> fields) {
        this.fields = fields;
    }

    /// Returns a record with a value. A `byte[]` is stored as it is, a string as UTF-8, and a map, list,
    /// number or boolean as JSON. `null` makes a tombstone.
    public static NewRecord of(Object value) {
        return new NewRecord(Map.of()).with("value", value);
    }

    /// Returns this record with a key, in one of the forms of a [value][#of].
    public NewRecord key(Object key) {
        return with("key", key);
    }

    /// Returns this record with one more header, in one of the forms of a [value][#of].
    public NewRecord header(String name, Object value) {
        var headers = new ArrayList<Object>((List<?>) fields.getOrDefault("headers", List.of()));
        headers.add(Arrays.asList(name, value));
        return with("headers", headers);
    }

    /// Returns this record for a partition. By default, the key decides, as in Kafka's producer.
    public NewRecord partition(int partition) {
        return with("partition", partition);
    }

    /// Returns this record with a timestamp. The default is the broker's time.
    public NewRecord timestamp(Instant timestamp) {
        return with("timestamp", timestamp.toEpochMilli());
    }

    Map<String, Object> fields() {
        return fields;
    }

    private NewRecord with(String field, Object value) {
        var changed = new HashMap<>(fields);
        changed.put(field, value);
        return new NewRecord(changed);
    }
}
