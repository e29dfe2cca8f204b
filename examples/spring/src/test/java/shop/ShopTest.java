package shop;

import static org.assertj.core.api.Assertions.assertThat;

import kavka.junit.Kavka;
import kavka.junit.KavkaTest;
import kavka.junit.NewRecord;
import kavka.junit.StoredRecord;
import org.junit.jupiter.api.Test;
import org.springframework.boot.test.context.SpringBootTest;

/** A redelivery can repeat an invoice or a dead letter, so the tests of billing allow further records. */
@SpringBootTest
@KavkaTest(topics = {"orders", "invoices", "visits", "visit-counts"})
class ShopTest {
    @Test
    void aDeclinedPaymentIsRetried(Kavka kavka) {
        kavka.seed("orders", "coffee");
        assertThat(kavka.awaitRecords("invoices", 1)).extracting(StoredRecord::value).contains("invoice for coffee");
        assertThat(kavka.records("orders-retry")).extracting(StoredRecord::value).contains("coffee");
    }

    @Test
    void aHopelessOrderBecomesADeadLetter(Kavka kavka) {
        kavka.seed("orders", "gold");
        StoredRecord deadLetter = kavka.awaitRecords("orders-dlt", 1).getFirst();
        assertThat(deadLetter.value()).isEqualTo("gold");
        assertThat(deadLetter.header("kafka_exception-message")).contains("payment declined");
    }

    @Test
    void visitsAreCounted(Kavka kavka) {
        NewRecord visit = NewRecord.of("home").key("alice");
        kavka.seed("visits", visit, visit);
        assertThat(kavka.awaitRecords("visit-counts", 2)).extracting(StoredRecord::value).containsExactly("1", "2");
    }
}
