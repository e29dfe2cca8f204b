package kavka.junit;

import org.springframework.beans.factory.annotation.Value;
import org.springframework.boot.SpringBootConfiguration;
import org.springframework.boot.autoconfigure.ImportAutoConfiguration;
import org.springframework.boot.kafka.autoconfigure.KafkaAutoConfiguration;
import org.springframework.kafka.annotation.KafkaListener;
import org.springframework.messaging.handler.annotation.SendTo;

/// The application of [SpringTest]. An invoice names the context that wrote it.
@SpringBootConfiguration(proxyBeanMethods = false)
@ImportAutoConfiguration(KafkaAutoConfiguration.class)
class Billing {
    @Value("${shop:plain}")
    String shop;

    @KafkaListener(topics = "orders", groupId = "billing", properties = "auto.offset.reset=earliest")
    @SendTo("invoices")
    String bill(String order) {
        return shop + " " + order;
    }
}
