package kavka.junit;

import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;

/// The attributes of a [KavkaTest] that a running broker cannot change.
record BrokerOptions(int count, Map<String, String> settings) {
    static BrokerOptions of(KavkaTest annotation) {
        var settings = new TreeMap<String, String>();
        for (String property : annotation.brokerProperties()) {
            String[] parts = property.split("=", 2);
            if (parts.length < 2) {
                throw new KavkaException("brokerProperties needs NAME=VALUE, not '" + property + "'");
            }
            settings.put(parts[0].strip(), parts[1].strip());
        }
        return new BrokerOptions(annotation.count(), settings);
    }

    /// Returns the options for `kavka serve --ephemeral`.
    List<String> arguments() {
        var arguments = new ArrayList<String>();
        if (count != 1) {
            arguments.add("--brokers=" + count);
        }
        settings.forEach((name, value) -> arguments.add("--set=" + name + "=" + value));
        return arguments;
    }
}
