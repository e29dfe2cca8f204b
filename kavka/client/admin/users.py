"""SCRAM user administration (KIP-554).

The plaintext password is never sent. Brokers receive only a salted hash of the password.
"""

import asyncio
import secrets
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Final

import msgspec

from kavka.client.connection import ClusterClient
from kavka.client.errors import error_or_none, raise_on_error
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k50_describe_user_scram_credentials import (
    DescribeUserScramCredentialsRequest,
    DescribeUserScramCredentialsResponse,
    UserName,
)
from kavka.protocol.messages.k51_alter_user_scram_credentials import (
    AlterUserScramCredentialsRequest,
    AlterUserScramCredentialsResponse,
    ScramCredentialDeletion,
    ScramCredentialUpsertion,
)
from kavka.protocol.sasl.scram import MECHANISMS, ScramMechanism, salted_password
from kavka.runtime.texts import tr

ALL_MECHANISMS: Final = tuple(MECHANISMS)
ITERATIONS: Final = 4096
_SALT_BYTES: Final = 16


class Credential(msgspec.Struct, frozen=True):
    """SASL mechanism that a user has credentials for."""

    mechanism: str
    iterations: int


async def describe_users(
    cluster: ClusterClient, names: Iterable[str] | None = None, *, at_controller: bool = False
) -> dict[str, list[Credential]]:
    """Return credentials by user, by default for all users. Unknown users are omitted."""
    requested = None if names is None else [UserName(name=name) for name in names]
    send = cluster.send_to_controller if at_controller else cluster.send

    async def attempt() -> DescribeUserScramCredentialsResponse:
        request = DescribeUserScramCredentialsRequest(users=requested)
        response = await send(request, DescribeUserScramCredentialsResponse)
        raise_on_error(response.error_code, response.error_message)
        return response

    response = await cluster.with_retries(attempt)
    known = {mechanism.code: name for name, mechanism in MECHANISMS.items()}
    found = {}
    for user in sorted(response.results, key=lambda each: each.user):
        if user.error_code == ErrorCode.RESOURCE_NOT_FOUND:
            continue
        raise_on_error(user.error_code, user.error_message)
        found[user.user] = [
            Credential(known.get(each.mechanism, "UNKNOWN"), each.iterations)
            for each in user.credential_infos
        ]
    return found


async def set_password(
    cluster: ClusterClient,
    name: str,
    password: str,
    *,
    mechanisms: Sequence[str] = ALL_MECHANISMS,
    iterations: int = ITERATIONS,
    any_password: bool = False,
) -> None:
    """Create a user or change a user's password.

    Raises KafkaError, with UNACCEPTABLE_CREDENTIAL if the password violates the password rules and
    ``any_password`` is not set.
    """
    check_password(name, password, any_password=any_password)
    changes = [
        await _credential(name, MECHANISMS[mechanism], password, iterations)
        for mechanism in mechanisms
    ]
    await _alter(cluster, AlterUserScramCredentialsRequest(upsertions=changes))


async def ensure_passwords(
    cluster: ClusterClient, name: str, passwords: Mapping[str, tuple[int, str]]
) -> list[str]:
    """Set the iterations and password of each given mechanism.

    Returns the mechanisms that the user had before. A Kavka broker keeps a credential that already
    matches. Raises KafkaError.
    """
    request = DescribeUserScramCredentialsRequest(users=[UserName(name=name)], with_salts=True)

    async def read_salts() -> dict[int, bytes]:
        response = await cluster.send(request, DescribeUserScramCredentialsResponse)
        if response.error_code != ErrorCode.CLUSTER_AUTHORIZATION_FAILED:  # Alter must suffice
            raise_on_error(response.error_code, response.error_message)
        return {c.mechanism: bytes(c.salt) for u in response.results for c in u.credential_infos}

    salts = await cluster.with_retries(read_salts)
    for sasl_name, (iterations, password) in passwords.items():  # Kafka takes one per request
        check_password(name, password, any_password=True)
        mechanism = MECHANISMS[sasl_name]
        salt = salts.get(mechanism.code, b"")
        change = await _credential(name, mechanism, password, iterations, len(salt))
        if salt:
            change.with_stored_salt = await asyncio.to_thread(
                salted_password, mechanism, password, salt, iterations
            )
        await _alter(cluster, AlterUserScramCredentialsRequest(upsertions=[change]))
    return [each.sasl_name for each in ScramMechanism if each.code in salts]


def check_password(name: str, password: str, *, any_password: bool = False) -> None:
    """Raise KafkaError if :func:`set_password` would not accept the password."""
    from kavka.security import password_rules

    problem = None if any_password else password_rules.problem(password, name)
    if problem is not None or not password:
        raise KafkaError(
            ErrorCode.UNACCEPTABLE_CREDENTIAL,
            tr("The password is not accepted: %(reason)s", reason=problem or tr("it is empty")),
        )


async def _credential(
    name: str, mechanism: ScramMechanism, password: str, iterations: int, salt_bytes: int = 0
) -> ScramCredentialUpsertion:
    salt = secrets.token_bytes(max(salt_bytes, _SALT_BYTES))
    salted = await asyncio.to_thread(salted_password, mechanism, password, salt, iterations)
    return ScramCredentialUpsertion(
        name=name,
        mechanism=mechanism.code,
        iterations=iterations,
        salt=salt,
        salted_password=salted,
    )


async def mechanisms_of(cluster: ClusterClient, name: str) -> list[str]:
    """Return the mechanisms that a user has credentials for. Raises KafkaError if it has none."""
    credentials = (await describe_users(cluster, [name])).get(name)
    if not credentials:
        raise KafkaError(
            ErrorCode.RESOURCE_NOT_FOUND, tr("User %(name)s does not exist", name=name)
        )
    return [each.mechanism for each in credentials]


async def delete_user(
    cluster: ClusterClient, name: str, *, mechanisms: Sequence[str] | None = None
) -> None:
    """Delete a user's credentials, by default for every mechanism. Raises KafkaError."""
    chosen = await mechanisms_of(cluster, name) if mechanisms is None else mechanisms
    deletions = [
        ScramCredentialDeletion(name=name, mechanism=MECHANISMS[each].code) for each in chosen
    ]
    await _alter(cluster, AlterUserScramCredentialsRequest(deletions=deletions))
    if mechanisms is None:
        await delete_missed(cluster, name, MECHANISMS.keys() - chosen)


async def delete_missed(cluster: ClusterClient, name: str, mechanisms: Collection[str]) -> None:
    """Delete a user's credentials for ``mechanisms``, which an earlier read has not shown.

    That read may have come from a ZooKeeper server that lags. Call this after a write, for which
    the controller has caught up. Raises KafkaError.
    """
    if not mechanisms:
        return
    for each in (await describe_users(cluster, [name], at_controller=True)).get(name, []):
        if each.mechanism in mechanisms:
            await delete_user(cluster, name, mechanisms=[each.mechanism])


async def _alter(cluster: ClusterClient, request: AlterUserScramCredentialsRequest) -> None:
    async def attempt() -> None:
        response = await cluster.send_to_controller(request, AlterUserScramCredentialsResponse)
        for each in response.results:
            error = error_or_none(each.error_code, each.error_message)
            if error is not None:
                raise error

    await cluster.with_retries(attempt)
