package kavka.junit;

/// A broker that cannot be started or reached, or that has rejected a call.
public final class KavkaException extends RuntimeException {
    private static final long serialVersionUID = 1;

    KavkaException(String message) {
        super(message);
    }

    KavkaException(String message, Throwable cause) {
        super(message, cause);
    }
}
