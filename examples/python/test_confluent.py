"""A shop that writes orders, tested with pytest and confluent-kafka."""

from confluent_kafka import KafkaException, Producer


def confirm(error, record):
    if error:  # flush() does not report a refused record
        raise KafkaException(error)


def place_order(config, order):
    producer = Producer(config | {"enable.idempotence": True})
    producer.produce("orders", order, on_delivery=confirm)
    producer.flush()


def test_an_order_arrives(kavka):
    place_order(kavka.client_config("confluent-kafka"), b"two tins of paint")
    assert [record.value for record in kavka.records("orders")] == [b"two tins of paint"]


def test_an_order_survives_a_leader_change(kavka):
    fault = kavka.faults.on(api="Produce").error("NOT_LEADER_OR_FOLLOWER").times(2)
    place_order(kavka.client_config("confluent-kafka"), b"a brush")
    fault.assert_fired(2)
    assert len(kavka.records("orders")) == 1
