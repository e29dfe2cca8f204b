package kavka.junit;

import java.time.Duration;
import java.util.HashMap;
import java.util.Map;

/// A selection of requests, from [Kavka#on]. An action, such as [#error], injects a fault into them.
/// It fires once, unless [#times], [#onCall] or [#always] says otherwise.
public final class Requests {
    static final Map<String, Object> ONCE = Map.of("times", 1);

    private final Control control;
    private final Duration timeout;
    private final Map<String, Object> filter;
    private final Map<String, Object> frequency;

    Requests(Control control, Duration timeout, Map<String, Object> filter, Map<String, Object> frequency) {
        this.control = control;
        this.timeout = timeout;
        this.filter = filter;
        this.frequency = frequency;
    }

    /// Selects only the requests for a topic.
    public Requests topic(String topic) {
        return where("topic", topic);
    }

    /// Selects only the requests for a partition.
    public Requests partition(int partition) {
        return where("partition", partition);
    }

    /// Selects only the requests of a consumer group.
    public Requests group(String group) {
        return where("group", group);
    }

    /// Selects only the requests with a `client.id`.
    public Requests clientId(String clientId) {
        return where("client_id", clientId);
    }

    /// Selects only the requests to one broker.
    public Requests broker(int broker) {
        return where("broker", broker);
    }

    /// Makes the fault fire for the next `count` requests.
    public Requests times(int count) {
        return new Requests(control, timeout, filter, Map.of("times", count));
    }

    /// Makes the fault fire for one later request. The next request has the number 1.
    public Requests onCall(int number) {
        return new Requests(control, timeout, filter, Map.of("on_call", number));
    }

    /// Makes the fault fire until it is removed or the test ends.
    public Requests always() {
        return new Requests(control, timeout, filter, Map.of());
    }

    /// Responds with one of Kafka's errors, such as `"NOT_LEADER_OR_FOLLOWER"`.
    public Fault error(String name) {
        return inject(Map.of("error", name));
    }

    /// Delays the response.
    public Fault delay(Duration delay) {
        return inject(Map.of("action", "delay", "seconds", Control.seconds(delay)));
    }

    /// Closes the connection without handling the request.
    public Fault disconnect() {
        return inject(Map.of("action", "disconnect"));
    }

    /// Handles the request, and closes the connection instead of responding.
    public Fault loseResponse() {
        return inject(Map.of("action", "lose_answer"));
    }

    /// Holds the response back until [Fault#release].
    public Fault hold() {
        return inject(Map.of("action", "hold"));
    }

    private Requests where(String field, Object value) {
        var narrower = new HashMap<>(filter);
        narrower.put(field, value);
        return new Requests(control, timeout, narrower, frequency);
    }

    private Fault inject(Map<String, Object> action) {
        var plan = new HashMap<>(filter);
        plan.putAll(frequency);
        plan.putAll(action);
        return new Fault(control, timeout, control.post("/faults", plan).get("id").asInt());
    }
}
