"""The wording of errors on pages: the field's label, and plain words for msgspec's messages."""

import re
from typing import Final

from kavka.management.problems import Problem
from kavka.runtime.texts import tr

LABELS: Final = {
    "advice": tr("Recommended action"),
    "allow": tr("Allow"),
    "at": tr("Time"),
    "broker": tr("Broker"),
    "brokers": tr("Brokers"),
    "cleanup_policy": tr("Cleanup policy"),
    "client_id": tr("Client ID"),
    "columns": tr("Columns"),
    "comparison": tr("Comparison"),
    "confirm": tr("Type the names to confirm"),
    "confirmation": tr("Confirm password"),
    "connection_creation_rate": tr("New connections per second"),
    "consumer_byte_rate": tr("Fetch rate"),
    "contains": tr("Contains"),
    "controller_mutation_rate": tr("Partition changes per second"),
    "cross": tr("Cross-network addresses of the new brokers"),
    "days": tr("Days"),
    "deny": tr("Deny"),
    "description": tr("Description"),
    "destination": tr("Destination"),
    "directory": tr("Certificate directory"),
    "enable_auto_topic": tr("Create topics automatically"),
    "figure": tr("Metric"),
    "file": tr("Topic list (CSV, JSON or YAML)"),
    "flavour": tr("Flavour"),
    "format": tr("Format"),
    "from": tr("From"),
    "gb": tr("Message data (GB)"),
    "group": tr("Group"),
    "headers": tr("Headers"),
    "heartbeat": tr("URL"),
    "host": tr("Host"),
    "hours": tr("Active hours"),
    "how": tr("Method"),
    "ip": tr("IP address"),
    "key": tr("Key"),
    "key_deserializer": tr("Key as"),
    "key_password": tr("Key password"),
    "key_store": tr("Key store"),
    "key_store_password": tr("Key store password"),
    "kind": tr("Type"),
    "label": tr("Name"),
    "level": tr("Level"),
    "maintain_begin": tr("Maintenance window start (UTC)"),
    "maintain_end": tr("Maintenance window end (UTC)"),
    "mb_per_second": tr("Throughput"),
    "mbits": tr("Public bandwidth"),
    "mechanism": tr("Mechanism"),
    "minutes": tr("Minutes since the last write"),
    "name": tr("Name"),
    "offset": tr("Offset"),
    "operation": tr("Operation"),
    "order": tr("Order"),
    "partition": tr("Partition"),
    "partitions": tr("Partitions"),
    "password": tr("Password"),
    "period": tr("Period (minutes)"),
    "periods": tr("Consecutive periods"),
    "permission": tr("Permission"),
    "plan": tr("Plan"),
    "policy": tr("Policy"),
    "port": tr("Port"),
    "principal": tr("Principal"),
    "producer_byte_rate": tr("Produce rate"),
    "profile": tr("Limits"),
    "public": tr("Public addresses of the new brokers"),
    "recipients": tr("Recipients"),
    "references": tr("References"),
    "remind_hours": tr("Hours between reminders"),
    "replicas": tr("Replication factor"),
    "request_percentage": tr("Request time in percent"),
    "resource": tr("Resource"),
    "result": tr("Result"),
    "retention_hours": tr("Retention (hours)"),
    "retention_ms": tr("Value"),
    "retention_policy": tr("When storage is full"),
    "role": tr("Role"),
    "routing_key": tr("Integration key"),
    "schema": tr("Schema"),
    "security": tr("Encryption"),
    "sender": tr("Sender"),
    "server": tr("Server"),
    "sets": tr("Address sets"),
    "setting": tr("Setting"),
    "source": tr("Source"),
    "states": tr("State"),
    "statistic": tr("Statistic per period"),
    "storage": tr("Storage"),
    "storage_spec": tr("Disk type"),
    "subject": tr("Subject"),
    "tags": tr("Tags"),
    "threshold": tr("Threshold"),
    "throttle": tr("Throttle"),
    "to": tr("To"),
    "topic": tr("Topic"),
    "topics": tr("Topics"),
    "transactional_id": tr("Transactional ID"),
    "trust_store": tr("Trust store"),
    "trust_store_password": tr("Trust store password"),
    "type": tr("Type"),
    "types": tr("Protocol"),
    "unit": tr("Unit"),
    "url": tr("URL"),
    "user": tr("User"),
    "users": tr("Users"),
    "value": tr("Value"),
    "value_deserializer": tr("Value as"),
    "where": tr("Filter"),
    "zones": tr("Availability zones"),
}
"""The labels of the fields of all forms, by the field's name in the form or in the API."""

_ADDRESS: Final = tr("Enter an email address such as ops@example.com")
_PATTERNS: Final = {
    "hours": tr("Enter a range such as 08:00-18:00"),
    "recipients": _ADDRESS,
    "sender": _ADDRESS,
    "server": tr("Enter a host and a port, such as mail.example.com:587"),
    "users": tr("Write each name on its own line, without semicolons"),
}
"""Explanations of the regular expressions that fields must match."""

_MISSING: Final = re.compile(r"Object missing.*`(\w+)`")
_EXPECTED: Final = re.compile(r"Expected `([^`]+)`(?: (of length )?([<>]=?) (\S+))?")
_MSGSPEC: Final = re.compile(r"Expected `|Invalid (enum )?value ['\d-]|[\w ]* out.of.range$")


def error_text(problem: Problem) -> str:
    """Return the message of ``problem`` for a page, starting with the label of its field."""
    field, message = _field_of(problem.field or ""), problem.message
    raw = message.removeprefix(f"{problem.field}: ")
    is_raw = True
    if missing := _MISSING.match(raw):
        field, message = missing[1], tr("Enter a value")
    elif _MSGSPEC.match(raw):
        message = _plain_words(raw, field)
    else:
        is_raw = False
    label = _label_of(field) or (field if is_raw else "")
    names_field = not is_raw and label.lower() in message.lower()
    if not label or names_field:
        return message
    return tr("%(field)s: %(problem)s", field=label, problem=message)


def _field_of(path: str) -> str:
    """Return the field of a path such as ``target.recipients[0]``."""
    if path.startswith("address-"):
        return path
    return re.sub(r"^(target|login)\.|\[.*", "", path)


def _label_of(field: str) -> str | None:
    if field.startswith("address-"):
        return tr("Address of broker %(id)s", id=field.removeprefix("address-"))
    return LABELS.get(field.removesuffix("_unit"))


def _plain_words(raw: str, field: str) -> str:
    if "matching regex" in raw:
        return _PATTERNS.get(field) or tr("This contains characters that are not allowed")
    expected = _EXPECTED.match(raw)
    if expected is None:
        return tr("This value is not allowed")
    kind, is_length, comparison, limit = expected.groups()
    if is_length:
        return _length_rule(kind, comparison, limit)
    if comparison:
        return _range_rule(comparison, limit.removesuffix(".0"))
    kinds = kind.split(" | ")
    if "float" in kinds:
        return tr("Enter a number")
    return tr("Enter a whole number") if "int" in kinds else tr("This value is not allowed")


def _length_rule(kind: str, comparison: str, limit: str) -> str:
    if comparison == ">=":
        if limit == "1":
            return tr("Enter a value")
        return tr("Enter at least %(limit)s characters", limit=limit)
    if kind == "str":
        return tr("Enter at most %(limit)s characters", limit=limit)
    return tr("Enter at most %(limit)s entries", limit=limit)


def _range_rule(comparison: str, limit: str) -> str:
    match comparison:
        case ">=":
            return tr("Enter a number of at least %(limit)s", limit=limit)
        case ">":
            return tr("Enter a number above %(limit)s", limit=limit)
        case "<=":
            return tr("Enter a number of at most %(limit)s", limit=limit)
    return tr("Enter a number below %(limit)s", limit=limit)
