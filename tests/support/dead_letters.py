"""The names of the dead-letter settings, and readers of dead letters and their health report."""

from kavka.protocol.messages.k30007_describe_health import (
    DescribeHealthRequest,
    DescribeHealthResponse,
)
from kavka.protocol.records.batch import iter_batches, iter_records, read_header
from tests.support.broker_process import wait_for

TOPIC_NAME = "errors.deadletterqueue.topic.name"
COPY = "errors.deadletterqueue.copy.record.enable"
OPT_IN = {"errors.deadletterqueue.group.enable": "true"}
REJECTED = "Offset rejected by client."
EXHAUSTED = "Offset delivery count exceeded the threshold."


def header(letter, name):
    """Return one of Kafka's headers of a dead letter as text."""
    return dict(letter.headers)[f"__dlq.errors.{name}"].decode()


def offsets(letters):
    """Return the offsets of the failed records."""
    return [int(header(each, "offset")) for each in letters]


def letters_in(client, topic, at_least=0, partition=0):
    """Return a partition's records, once there are enough of them."""

    def read():
        records = []
        while True:
            response = client.fetch(topic, len(records), partition=partition)
            data = bytes(response.responses[0].partitions[0].records or b"")
            if not data:
                return records
            for at, _, _ in iter_batches(data):
                records += iter_records(data, at, read_header(data, at), 1 << 30)

    wait_for(f"{at_least} dead letters", lambda: len(read()) >= at_least)
    return read()


def problems(client):
    """Return why a broker cannot write dead letters."""
    request = DescribeHealthRequest(skip_disks=True)
    return client.call(request, DescribeHealthResponse, 0).dead_letter_problems
