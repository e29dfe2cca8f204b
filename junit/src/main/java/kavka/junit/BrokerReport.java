package kavka.junit;

/// The broker's state when a test failed. As a suppressed exception, it appears wherever the failure's
/// stack trace does, and leaves the failure's type and message alone.
final class BrokerReport extends Exception {
    private static final long serialVersionUID = 1;

    BrokerReport(String report) {
        super("\n" + report.indent(4).stripTrailing(), null, false, false);
    }
}
