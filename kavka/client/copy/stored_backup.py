"""The part of a backup run that takes a cluster's stored items."""

from typing import Final

from kavka.client.copy.model import CopyError
from kavka.client.copy.report import Report
from kavka.client.copy.stored import KEY_OPTION, Cipher, Item, Stored, counts, seal, summary, unseal
from kavka.client.copy.stored_access import Reading, StoredAccess, is_denial
from kavka.config.min_isr import MIN_ISR
from kavka.protocol.errors import KafkaError
from kavka.protocol.messages.k30018_read_stored_data import BROKERS

_THROTTLES: Final = ("leader.replication.throttled.rate", "follower.replication.throttled.rate")
_SET_BY_KAFKA: Final = Item(BROKERS, "", MIN_ISR, "1")  # Kafka 4 stores it unasked
_KAFKA: Final = (
    "Passwords, delegation tokens and secret settings, which Kafka does not give out. Create the "
    "users with kavka users set."
)
_OLD_KAVKA: Final = "Users, tokens and the console's entries, which Kavka gives out only from 2.0."


async def take(
    source: StoredAccess, earlier: Stored, cipher: Cipher | None, report: Report
) -> Stored:
    """Return the items for a new snapshot. Raises CopyError, KafkaError and BrokerUnavailable."""
    if cipher is not None and earlier.sealed and not cipher.has_key_of(earlier.sealed):
        # The key that the user keeps elsewhere would then restore no secret.
        report.add_lost(
            f"Changes of users and other secrets, because the file of {KEY_OPTION} lacks the key "
            f"of the backup's secrets ({earlier.sealed.key_id}). Put that key back; to rotate it, "
            "append the new one. If it is lost, back up to a new directory."
        )
        cipher = None
    reading, has_secrets = await _read(source, report, wants_secrets=cipher is not None)
    if reading is None:
        if earlier.created_ms is not None:
            raise CopyError("the source gave them out to an earlier run, but does not now")
        return await _take_configs(source, report, wants_secrets=cipher is not None)
    items = list(filter(_is_wanted, reading.items))
    public = [each.withheld() if each.fingerprint else each for each in items]
    stored = Stored(public, created_ms=reading.created_ms)
    given = [each for each in items if each.value is not None]
    report.stored = counts(given)
    if not stored.secrets:
        return stored
    if cipher is not None and has_secrets:
        withheld = {each for each in items if each.value is None}
        kept = _sealed_among(withheld, earlier, cipher)
        stored.sealed = seal(cipher, [each for each in given if each.fingerprint] + kept)
        if earlier.sealed and earlier.sealed.key_id != stored.sealed.key_id:
            report.warnings.append(
                "The secrets now have a new key. Update your other copies of the key file, since "
                "a restore needs that key."
            )
        if unreadable := len(items) - len(given) - len(kept):
            report.not_copied.append(
                f"{unreadable} secret settings of brokers that are down, or cannot decrypt them."
            )
    else:
        stored.sealed = earlier.sealed
        report.not_copied.append(
            f"Secrets ({summary(stored.secrets)}). To back them up, run as a super user and pass "
            f"{KEY_OPTION}."
        )
    return stored


def _sealed_among(withheld: set[Item], earlier: Stored, cipher: Cipher) -> list[Item]:
    """Return the values that an earlier run has read of unchanged secrets. Raises CopyError."""
    if not withheld or earlier.sealed is None:
        return []
    return [each for each in unseal(cipher, earlier.sealed) if each.withheld() in withheld]


async def _read(
    source: StoredAccess, report: Report, *, wants_secrets: bool
) -> tuple[Reading | None, bool]:
    """Return the items, and whether the secrets are among them."""
    if wants_secrets:
        try:
            return await source.read(with_secrets=True), True
        except KafkaError as error:
            if not is_denial(error):
                raise
            report.add_lost(f"Users and other secrets: {str(error).rstrip('.')}.")
    return await source.read(), False


async def _take_configs(source: StoredAccess, report: Report, *, wants_secrets: bool) -> Stored:
    """Return what a cluster offers through Kafka's protocol."""
    items, denied = await source.read_configs()
    is_kavka = await source.is_kavka()
    if not is_kavka:
        items = [each for each in items if each != _SET_BY_KAFKA]
    stored = Stored(list(filter(_is_wanted, items)))
    if denied:
        stored.notes.append(
            f"The configs of the groups {', '.join(denied)}, which need DescribeConfigs on them."
        )
    stored.notes.append(_OLD_KAVKA if is_kavka else _KAFKA)
    if is_kavka and wants_secrets:  # an upgrade would give them
        report.add_lost(_OLD_KAVKA)
    report.stored = counts(stored.items)
    report.not_copied += [each for each in stored.notes if each not in report.lost]
    return stored


def _is_wanted(item: Item) -> bool:
    return item.kind != BROKERS or item.key not in _THROTTLES  # they last only for a reassignment
