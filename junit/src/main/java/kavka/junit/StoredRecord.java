package kavka.junit;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.time.Instant;
import java.util.List;

/// A record in a topic, from [Kavka#records].
public final class StoredRecord {
    private final Json json;

    StoredRecord(Json json) {
        this.json = json;
        if (json.get("error").value() instanceof String error) {
            throw new KavkaException("Cannot decode the record " + position() + ": " + error);
        }
    }

    /// Returns the record's partition.
    public int partition() {
        return json.get("partition").asInt();
    }

    /// Returns the record's offset in its partition.
    public long offset() {
        return json.get("offset").asLong();
    }

    /// Returns the record's timestamp.
    public Instant timestamp() {
        return Instant.ofEpochMilli(json.get("timestamp").asLong());
    }

    /// Returns the key as UTF-8 text, or `null`.
    public String key() {
        return text(keyBytes());
    }

    /// Returns the key, or `null`.
    public byte[] keyBytes() {
        return json.get("key").bytes();
    }

    /// Returns the value as UTF-8 text, or `null` for a tombstone.
    public String value() {
        return text(valueBytes());
    }

    /// Returns the value, or `null` for a tombstone.
    public byte[] valueBytes() {
        return json.get("value").bytes();
    }

    /// Returns the last header with this name as UTF-8 text, or `null`.
    public String header(String name) {
        return text(headerBytes(name));
    }

    /// Returns the last header with this name, or `null`.
    public byte[] headerBytes(String name) {
        for (Json header : json.get("headers").items().reversed()) {
            List<Json> pair = header.items();
            if (pair.getFirst().text().equals(name)) {
                return pair.getLast().bytes();
            }
        }
        return null;
    }

    @Override
    public String toString() {
        return key() + "=" + value() + " " + position();
    }

    private String position() {
        return "at offset " + offset() + " of partition " + partition();
    }

    private static String text(byte[] bytes) {
        return bytes == null ? null : new String(bytes, UTF_8);
    }
}
