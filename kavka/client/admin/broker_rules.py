"""The rules that brokers report, and what a broker lacks for the partitions that move to it."""

import asyncio
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import suppress

from kavka.client.connection import RequestSender
from kavka.placement.disk_layout import ReplicaMove
from kavka.protocol.errors import KafkaError
from kavka.protocol.messages.k30007_describe_health import (
    ENCRYPTION_KEY,
    UPLOADED_CERTIFICATE,
    DescribeHealthRequest,
    DescribeHealthResponse,
    Rule,
)
from kavka.runtime.texts import tr
from kavka.wire_client import BrokerUnavailable


def rules_of(report: DescribeHealthResponse) -> dict[str, str]:
    """Return the values of a broker's rules, by a name that includes their listener."""
    return {_full_name(each): each.value for each in report.rules}


def _full_name(rule: Rule) -> str:
    return f"{rule.name} ({rule.listener})" if rule.listener else rule.name


async def describe_gaps(
    cluster: RequestSender, moves: Iterable[ReplicaMove], brokers: Collection[int]
) -> list[str]:
    """Return warnings for the brokers that would treat a partition unlike all its replicas.

    Only ``brokers`` are compared, which must run Kavka.
    """
    reports: dict[int, DescribeHealthResponse] = {}

    async def read(node: int) -> None:
        with suppress(KafkaError, BrokerUnavailable):
            request = DescribeHealthRequest(skip_disks=True)
            report = await cluster.send(request, DescribeHealthResponse, node)
            if report.listeners:
                reports[node] = report

    await asyncio.gather(*map(read, brokers))
    transfers = {
        (node, tuple(sorted(reports.keys() & move.before)))
        for move in moves
        for node in move.after
        if node in reports and node not in move.before
    }
    warnings: list[str] = []
    for node, sources in sorted(transfers):
        if sources:
            warnings += _gaps(reports[node], [reports[each] for each in sources])
    return list(dict.fromkeys(warnings))


def _gaps(
    target: DescribeHealthResponse, sources: Sequence[DescribeHealthResponse]
) -> Iterator[str]:
    shared = set.intersection(*(set(each.listeners) for each in sources))
    for listener in sorted(shared.difference(target.listeners)):
        yield tr(
            "Broker %(broker)s has no listener %(listener)s, whose clients cannot use the "
            "partitions that it leads. Add it to the broker's file, or repeat kavka listeners "
            "public or advertise",
            broker=target.broker_id,
            listener=listener,
        )
    source_rules = [rules_of(each) for each in sources]
    for rule in target.rules:
        name = _full_name(rule)
        expected = [each[name] for each in source_rules if name in each]
        has_more = rule.name in (ENCRYPTION_KEY, UPLOADED_CERTIFICATE) and rule.value == "true"
        if expected and rule.value not in expected and not has_more:
            yield _describe(target.broker_id, rule, expected[0])


def _describe(broker: int, rule: Rule, expected: str) -> str:
    if rule.name == ENCRYPTION_KEY:
        return tr(
            "Broker %(broker)s has no encryption key, so moves of encrypted topics wait until you "
            "set its log.encryption.key.location",
            broker=broker,
        )
    if rule.name == UPLOADED_CERTIFICATE:
        return tr(
            "Broker %(broker)s serves the certificate in its file, and not the uploaded one. "
            "Repeat kavka certs replace",
            broker=broker,
        )
    return tr(
        "Broker %(broker)s differs from the present replicas in %(name)s: %(value)s instead of "
        "%(expected)s",
        broker=broker,
        name=_full_name(rule),
        value=rule.value,
        expected=expected,
    )
