package kavka.junit;

import static kavka.junit.Control.path;

import java.time.Duration;

/// A fault that [Requests] has injected. It ends with its test at the latest.
public final class Fault {
    private final Control control;
    private final Duration timeout;
    private final int id;

    Fault(Control control, Duration timeout, int id) {
        this.control = control;
        this.timeout = timeout;
        this.id = id;
    }

    /// Returns how often the fault has fired.
    public int fired() {
        return control.get(path("/faults/%s", id)).get("fired").asInt();
    }

    /// Waits until the fault has fired this often in total.
    public void awaitFired(int times) {
        control.get(path("/faults/%s?fired=%s&seconds=%s", id, times, timeout));
    }

    /// Sends the responses that the fault holds, and stops it from firing again.
    public void release() {
        control.post(path("/faults/%s/release", id));
    }

    /// Removes the fault from the broker.
    public void remove() {
        control.delete(path("/faults/%s", id));
    }
}
