"""Describing and altering SCRAM credentials (KIP-554), as in Kafka's ``ZkAdminManager``.

Each user gets one result. If one of a user's changes is invalid, none of them is applied.
"""

import hmac
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Final, Literal, NamedTuple

from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.sasl import scram
from kavka.protocol.sasl.scram import ScramCredential, ScramError, ScramMechanism
from kavka.replication.controller.operations import store_failure, store_timeout
from kavka.replication.store.base import StoreError
from kavka.replication.store.sizes import CONCURRENT_CHANGES
from kavka.replication.znodes import desanitize, sanitize
from kavka.runtime.time_slicing import iterate_in_slices, iterate_results
from kavka.runtime.tracebacks import without_frames

if TYPE_CHECKING:
    from kavka.replication.controller.override_store import OverrideStore

_BY_CODE: Final = {mechanism.code: mechanism for mechanism in ScramMechanism}
_NO_NAME: Final = "Username must not be empty"

Iterations = dict[ScramMechanism, int]
Credentials = dict[ScramMechanism, ScramCredential]
UserChange = Literal["created", "changed", "deleted"]
"""The effect of changes on a user, who exists while any mechanism has a credential."""


class CredentialChange(NamedTuple):
    """A change to a user's SCRAM credential: set it, or remove it if ``upsertion`` is None.

    ``mechanism_code`` is the mechanism's numeric code in the Kafka protocol.
    """

    user: str
    mechanism_code: int
    upsertion: "Upsertion | None" = None


class Upsertion(NamedTuple):
    """The data for a new credential. The client has already salted the password."""

    iterations: int
    salt: bytes
    salted_password: bytes
    with_stored_salt: bytes = b""  # shows that the password is the same as before

    def __repr__(self) -> str:
        return f"<Upsertion iterations={self.iterations}>"


# -- describe -----------------------------------------------------------------------------------


async def describe(
    store: "OverrideStore", users: Sequence[str]
) -> dict[str, Iterations | KafkaError]:
    """Return the result of :func:`read` with only the iteration counts."""
    return {
        name: found
        if isinstance(found, KafkaError)
        else {m: c.iterations for m, c in found.items()}
        for name, found in (await read(store, users)).items()
    }


async def read(store: "OverrideStore", users: Sequence[str]) -> dict[str, Credentials | KafkaError]:
    """Read the SCRAM credentials of ``users``, or of all users if ``users`` is empty.

    The result maps each user name to an error, or to the credential of each of the user's
    mechanisms. Raises KafkaError if the metadata store fails.
    """
    try:
        if not users:
            return await _read_all(store)
        times = Counter(users)
        results = iterate_results(lambda name: _describe_one(store, name, times[name]), [*times])
        return {name: result async for name, result in results}
    except StoreError as error:
        raise store_failure(error) from None


async def _read_all(store: "OverrideStore") -> dict[str, Credentials | KafkaError]:
    async with store_timeout():
        nodes = await store.describe_all("users")
    results: dict[str, Credentials | KafkaError] = {}
    async for node in iterate_in_slices(nodes, 100):
        name = desanitize(node)
        if name is None or "/" in node:
            continue  # the default user and (user, client id) entities have only quotas
        if found := _described(nodes[node]):
            results[name] = found
    return results


async def _describe_one(store: "OverrideStore", name: str, times: int) -> Credentials | KafkaError:
    if not name:
        return KafkaError(ErrorCode.UNACCEPTABLE_CREDENTIAL, _NO_NAME)
    if times > 1:
        return KafkaError(
            ErrorCode.DUPLICATE_RESOURCE,
            "Cannot describe SCRAM credentials for the same user twice in a single request: "
            f"{name}",
        )
    async with store_timeout():
        found = _described(await store.describe("users", sanitize(name)))
    return found or KafkaError(
        ErrorCode.RESOURCE_NOT_FOUND,
        f"Attempt to describe a user credential that does not exist: {name}",
    )


def _described(overrides: Mapping[str, str]) -> Credentials:
    found: Credentials = {}
    for mechanism in ScramMechanism:
        text = overrides.get(mechanism.sasl_name)
        if text is not None:
            try:
                found[mechanism] = scram.parse_credential(mechanism, text)
            except ScramError:
                continue  # an unusable credential counts as missing
    return found


# -- alter --------------------------------------------------------------------------------------


async def alter(
    store: "OverrideStore",
    changes: Iterable[CredentialChange],
    before_write: Callable[[], None] = lambda: None,
) -> dict[str, UserChange | KafkaError]:
    """Apply the changes, and return their effect on each user, or that user's error.

    ``before_write`` is called between reading and writing a user, and may raise KafkaError.
    """
    by_user: dict[str, list[CredentialChange]] = {}
    for change in changes:
        by_user.setdefault(change.user, []).append(change)

    async def attempt(user: str) -> UserChange | KafkaError:
        try:
            async with store_timeout():
                return await _alter_one(store, user, by_user[user], before_write)
        except KafkaError as error:
            return without_frames(error)
        except StoreError as error:
            return store_failure(error)

    results = iterate_results(attempt, [*by_user], CONCURRENT_CHANGES)
    return {user: result async for user, result in results}


async def _alter_one(
    store: "OverrideStore",
    user: str,
    changes: Sequence[CredentialChange],
    before_write: Callable[[], None],
) -> UserChange:
    for change in changes:
        _check(change)
    if len({change.mechanism_code for change in changes}) < len(changes):
        raise KafkaError(
            ErrorCode.DUPLICATE_RESOURCE,
            "A user credential cannot be altered twice in the same request",
        )

    existed = exists = False

    def apply(overrides: dict[str, str]) -> None:
        nonlocal existed, exists
        before_write()
        existed = bool(_described(overrides))
        for change in changes:
            mechanism = _BY_CODE[change.mechanism_code]
            if change.upsertion is not None:
                stored = _described(overrides).get(mechanism)
                credential = _credential(mechanism, change.upsertion, stored)
                overrides[mechanism.sasl_name] = scram.render_credential(credential)
            elif overrides.pop(mechanism.sasl_name, None) is None:
                raise KafkaError(
                    ErrorCode.RESOURCE_NOT_FOUND,
                    "Attempt to delete a user credential that does not exist",
                )
        exists = bool(_described(overrides))

    await store.update("users", sanitize(user), apply)
    if not exists:
        return "deleted"
    return "changed" if existed else "created"


def _check(change: CredentialChange) -> None:
    if not change.user:
        raise KafkaError(ErrorCode.UNACCEPTABLE_CREDENTIAL, _NO_NAME)
    if change.mechanism_code not in _BY_CODE:
        raise KafkaError(ErrorCode.UNSUPPORTED_SASL_MECHANISM, "Unknown SCRAM mechanism")
    if change.upsertion is not None:
        scram.check_iterations(change.upsertion.iterations)


def _credential(
    mechanism: ScramMechanism, upsertion: Upsertion, stored: ScramCredential | None
) -> ScramCredential:
    """Return the credential to write: ``stored`` if it has that password, to keep API tokens."""
    keys = scram.derive_keys(mechanism, upsertion.salted_password)
    new = ScramCredential(upsertion.salt, keys.stored_key, keys.server_key, upsertion.iterations)
    if stored is None or not upsertion.with_stored_salt:
        return new
    # Both must have the same size. Otherwise a write that is too large for the store would tell
    # whether a guess of the password is right, and leave the credential for the next guess.
    if (stored.iterations, len(stored.salt)) != (new.iterations, len(new.salt)):
        return new
    claimed = scram.derive_keys(mechanism, upsertion.with_stored_salt).stored_key
    return stored if hmac.compare_digest(claimed, stored.stored_key) else new
