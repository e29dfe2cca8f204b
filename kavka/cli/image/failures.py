"""The output and the exit code of each of Kafka's tools after an error from the cluster."""

from typing import Final

import click

from kavka.cli.output import sanitize
from kavka.cli.script_mode import error_text, is_cluster_unusable
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.wire_client import BrokerUnavailable

_TRACE: Final = "{exception}\njava.util.concurrent.ExecutionException: {exception}\n"
_OUTPUT: Final = {
    "kafka-acls": f"Error while executing ACL command: {_TRACE}",
    "kafka-consumer-groups": "\nError: Executing consumer group command failed due to {exception}",
    "kafka-reassign-partitions": f"Error: {_TRACE}",
    "kafka-share-groups": "\nError: Executing share group command failed due to {exception}",
    "kafka-topics": "Error while executing topic command : {message}",
}
_EXIT_WITH_ZERO: Final = ("kafka-consumer-groups", "kafka-share-groups")


def report(script: str, failure: click.ClickException) -> tuple[int, str]:
    """Print Kafka's standard output for a failure. Return the exit code and the error message."""
    error, message = failure.__cause__, failure.format_message()
    if isinstance(error, BrokerUnavailable):  # Java retries until it times out
        error = KafkaError(ErrorCode.REQUEST_TIMED_OUT, message)
    if not isinstance(error, KafkaError):
        return failure.exit_code, message
    if script in _OUTPUT:
        exception = sanitize(error_text(error))
        click.echo(_OUTPUT[script].format(exception=exception, message=sanitize(str(error))))
    succeeds = script in _EXIT_WITH_ZERO and not is_cluster_unusable(error)
    return 0 if succeeds else failure.exit_code, error_text(KafkaError(error.code, message))
