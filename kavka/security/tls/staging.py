"""Staging of uploaded key and trust stores: validates them and saves them in a log directory.

The files are unencrypted PEM that only the broker's OS user can read. Encrypting the files would
not protect them, because that user can also read the settings that would hold the password. Each
upload removes old files that no setting refers to.
"""

import base64
import json
import secrets
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from hashlib import sha256
from pathlib import Path
from typing import Final, NamedTuple

from kavka.config.option import ConfigError
from kavka.runtime.atomic_file import PRIVATE, make_directory, write_file
from kavka.security import password_rules
from kavka.security.tls import der, pem
from kavka.security.tls.context import (
    UPLOAD_PREFIX,
    LoadedContext,
    Options,
    server_context,
    verifies,
)
from kavka.security.tls.entries import KeyEntry, KeyStoreError
from kavka.security.tls.generate import PUBLIC_TRUST_PASSWORD
from kavka.security.tls.renewal import NOT_FOR_CLIENTS, is_accepted
from kavka.security.tls.seal import Seal
from kavka.security.tls.signatures import why_weak
from kavka.security.tls.stores import read_store, read_trusted

_KEYS: Final = ".keystore.pem"
_TRUST: Final = ".truststore.pem"
_NAME_CHARACTERS: Final = 16
_UNUSED_MAX: Final = 10  # files


class Upload(NamedTuple):
    """Uploaded stores in any format, with their passwords. Its repr hides secrets."""

    key_store: bytes
    key_store_password: str = ""
    key_password: str = ""
    trust_store: bytes = b""  # empty keeps the current trust store
    trust_store_password: str = ""

    def __repr__(self) -> str:
        return "<Upload>"

    def encode(self) -> bytes:
        """Serialize the upload for :func:`decode`."""
        values = (base64.b64encode(e).decode() if isinstance(e, bytes) else e for e in self)
        return json.dumps(list(values)).encode()


def decode(data: bytes) -> Upload:
    """Deserialize the result of :meth:`Upload.encode`."""
    keys, keys_password, password, trust, trust_password = json.loads(data)
    return Upload(
        base64.b64decode(keys), keys_password, password, base64.b64decode(trust), trust_password
    )


class Staged(NamedTuple):
    """The paths of staged stores, for use in settings."""

    key_store: str
    trust_store: str  # empty if none was uploaded
    chains: list[bytes]


def copy_upload(path: str, directory: str) -> str:
    """Copy a saved store to another broker's ``directory``, and return its path there.

    Brokers cannot share the file, because each deletes the stores that it no longer uses. If it is
    missing, both report that. *Blocks*. Raises OSError.
    """
    copy = Path(directory, Path(path).name)
    make_directory(copy.parent)
    with suppress(FileNotFoundError):
        write_file(copy, Path(path).read_bytes(), PRIVATE)
    return str(copy)


class Staging:
    """The directory in which a broker saves uploaded key and trust stores. Its methods *block*."""

    def __init__(self, directory: str) -> None:
        self.directory = directory
        self.seal = Seal()

    def stage(
        self,
        upload: Upload,
        used: Iterable[str],
        *,
        validate_only: bool = False,
        for_brokers: bool = False,
        mutual: bool = False,
        served: Sequence[Collection[bytes]] = (),
    ) -> Staged:
        """Validate and save an uploaded key store and trust store, and return their paths.

        Files of older uploads are deleted, unless the broker still uses them. For that check,
        ``used`` holds the current values of the broker's settings, which include the paths in use.
        With ``validate_only``, the directory is left as it was, so the returned paths do not exist.
        ``for_brokers`` says that the brokers will verify each other with these stores, and
        ``mutual`` that they do so in both directions. ``served`` has the certificates that each
        listener presents now.
        Raises ConfigError with the name of the upload form's invalid field.
        """
        entries = _read_keys(upload)
        text = b"".join(map(pem.encode_entry, entries))
        trust = _read_trust(upload)
        if validate_only:
            # OpenSSL needs files. They must not be those of a real upload of the same stores.
            name = secrets.token_hex(_NAME_CHARACTERS // 2)
        else:
            name = sha256(text + trust).hexdigest()[:_NAME_CHARACTERS]
            self._remove_unused(set(used))
        staged = Staged(
            self._write(name + _KEYS, text),
            self._write(name + _TRUST, trust) if trust else "",
            [each for entry in entries for each in entry.chain],
        )
        keep = False
        try:
            _check_usable(staged, entries, served, for_brokers=for_brokers, mutual=mutual)
            keep = not validate_only
        finally:
            if not keep:
                for path in {staged.key_store, staged.trust_store} - {"", *used}:
                    Path(path).unlink(missing_ok=True)
        return staged

    def _write(self, name: str, data: bytes) -> str:
        path = Path(self.directory, UPLOAD_PREFIX + name)
        write_file(path, data, PRIVATE)
        return str(path)

    def _remove_unused(self, used: set[str]) -> None:
        """Remove the uploaded files whose path is not in ``used``, except for the newest few.

        The newest files are kept because a certificate replacement that is still in progress may
        need them.
        """
        stem = UPLOAD_PREFIX + "[0-9a-f]" * _NAME_CHARACTERS
        uploads = (
            each for kind in (_KEYS, _TRUST) for each in Path(self.directory).glob(stem + kind)
        )
        files = [each for each in uploads if str(each) not in used]
        files.sort(key=lambda each: each.stat().st_mtime, reverse=True)
        for path in files[_UNUSED_MAX:]:
            path.unlink(missing_ok=True)


def _read_keys(upload: Upload) -> list[KeyEntry]:
    """Return the uploaded keys that have a certificate. Raises ConfigError."""
    with _blame("key_store"):
        keys = read_store(
            upload.key_store, upload.key_store_password or None, upload.key_password or None
        )
    entries = [each for each in keys.keys if each.chain]
    if not entries:
        raise ConfigError(
            "key_store",
            "The key store has no private key with a certificate. Is it a trust store?",
        )
    _check_password("key_store", upload.key_store_password)
    _check_password("key_password", upload.key_password)
    return entries


def _read_trust(upload: Upload) -> bytes:
    """Return the uploaded trust store, if any, in PEM format. Raises ConfigError."""
    if not upload.trust_store:
        return b""
    with _blame("trust_store"):
        trusted = read_trusted(upload.trust_store, upload.trust_store_password or None)
    if upload.trust_store_password != PUBLIC_TRUST_PASSWORD:
        _check_password("trust_store", upload.trust_store_password)
    if not trusted:
        raise ConfigError("trust_store", "The trust store has no trusted certificate")
    return b"".join(pem.encode("CERTIFICATE", each) for each in trusted)


def _check_signatures(uploaded: Sequence[bytes], served: Sequence[Collection[bytes]]) -> None:
    """Raise ConfigError if a certificate that is new to a listener has a weak signature."""
    for present in served or [()]:
        if reason := why_weak(each for each in uploaded if each not in present):
            raise ConfigError("key_store", f"The key store cannot be used: {reason}")


def _check_usable(
    staged: Staged,
    entries: list[KeyEntry],
    served: Sequence[Collection[bytes]],
    *,
    for_brokers: bool,
    mutual: bool,
) -> None:
    """Raise ConfigError if clients or other brokers could not connect with the saved stores."""
    loaded = _check_with_openssl(staged)
    _check_signatures(loaded.chains, served)
    for entry in entries:
        _check_validity(entry.chain[0])
    if for_brokers and staged.trust_store and not verifies(loaded, loaded.trusted):
        raise ConfigError(
            "trust_store",
            "The brokers would reject each other's certificate. Check that the trust store "
            "has its CA, and that its chain is complete and valid",
        )
    if mutual and is_accepted(loaded) and not is_accepted(loaded, as_client=True):
        raise ConfigError("key_store", f"Replication would stop: {NOT_FOR_CLIENTS}")


@contextmanager
def _blame(field: str) -> Iterator[None]:
    """Turn a KeyStoreError into a ConfigError for the upload form's ``field``."""
    try:
        yield
    except KeyStoreError as error:
        # An upload has form fields, not settings.
        text = str(error).replace("ssl.key.password", "key password")
        raise ConfigError(field, f"The {field.replace('_', ' ')} cannot be used: {text}") from None


def _check_password(field: str, password: str) -> None:
    """Raise ConfigError if a store password violates the password policy.

    An empty password is accepted, because PEM files have no password.
    """
    problem = password_rules.problem(password) if password else None
    if problem is not None:
        what = "key" if field == "key_password" else field.replace("_", " ")
        raise ConfigError(
            field,
            f"The password of the {what} is not accepted: {problem}. Change it, for example with "
            "keytool -storepasswd",
        )


def _check_with_openssl(staged: Staged) -> LoadedContext:
    """Return a server context for the staged files. Raises ConfigError if OpenSSL rejects them."""
    try:
        return server_context(
            Options(
                key_store=staged.key_store,
                key_store_password=None,
                key_password=None,
                key_text=None,
                chain_text=None,
                trust_store=staged.trust_store or None,
                trust_store_password=None,
                trust_text=None,
                client_auth="required" if staged.trust_store else "none",
                versions=("TLSv1.2", "TLSv1.3"),
                suites=(),
                check_host_name=False,
                strict=False,
            )
        )
    except ConfigError as error:
        message = error.message.replace(f" in {staged.key_store}", "")
        raise ConfigError("key_store", f"The key store cannot be used: {message}") from None


def _check_validity(certificate: bytes) -> None:
    try:
        since, until = der.not_before(certificate), der.not_after(certificate)
    except ValueError as error:
        raise ConfigError("key_store", f"The key store cannot be used: {error}") from None
    now = datetime.now(UTC)
    if until <= now:
        raise ConfigError("key_store", f"The certificate expired on {until:%Y-%m-%d}")
    if since > now:
        raise ConfigError("key_store", f"The certificate is valid only from {since:%Y-%m-%d}")
