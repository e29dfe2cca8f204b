"""Java's key store formats: reads JKS (versions 1 and 2) and JCEKS, and writes JKS version 2.

A file has a magic number, a version, an entry count, the entries, and a SHA-1 digest of the
password and all preceding bytes. JKS encrypts keys with a SHA-1 key stream (OID
1.3.6.1.4.1.42.2.17.1.1). That is weak, which is why keytool now writes PKCS12, but old clients read
only JKS. JCEKS has another magic number and encrypts keys with triple DES (OID
1.3.6.1.4.1.42.2.19.1).
"""

import hashlib
import hmac
import struct
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from kavka.security.tls import der
from kavka.security.tls.entries import (
    KeyEntry,
    KeyStoreError,
    Store,
    TrustedEntry,
    WrongPassword,
)

MAGIC: Final = bytes.fromhex("feedfeed")
JCEKS_MAGIC: Final = bytes.fromhex("cececece")
_WHITENER: Final = b"Mighty Aphrodite"
_DIGEST_SIZE: Final = 20
_KEY_PROTECTOR: Final = der.encode(
    der.OBJECT_IDENTIFIER, bytes.fromhex("2b060104012a02110101")
)  # 1.3.6.1.4.1.42.2.17.1.1
_JCEKS_PROTECTOR: Final = der.encode(
    der.OBJECT_IDENTIFIER, bytes.fromhex("2b060104012a021301")
)  # 1.3.6.1.4.1.42.2.19.1, Java's proprietary PBEWithMD5AndTripleDES
_ROUNDS_MAX: Final = 5_000_000
_KEY, _TRUSTED, _SECRET = 1, 2, 3


class _Reader:
    def __init__(self, data: bytes) -> None:
        self._data = data
        self._pos = 0

    def take(self, size: int) -> bytes:
        end = self._pos + size
        if size < 0 or end > len(self._data):
            raise KeyStoreError("the JKS store is damaged: it is truncated")
        chunk = self._data[self._pos : end]
        self._pos = end
        return chunk

    def number(self) -> int:
        value: int = struct.unpack(">i", self.take(4))[0]
        return value

    def text(self) -> str:
        size: int = struct.unpack(">H", self.take(2))[0]
        try:
            return _from_modified_utf8(self.take(size))
        except UnicodeDecodeError:
            raise KeyStoreError("the JKS store is damaged: a name is not valid UTF-8") from None

    @property
    def at_end(self) -> bool:
        return self._pos == len(self._data)


def read(data: bytes, password: str | None, key_password: str | None = None) -> Store:
    """Return all entries with their keys decrypted. Raises WrongPassword or KeyStoreError."""
    store = _parse(data, password)
    secret = key_password if key_password is not None else password
    keys = []
    for entry in store.keys:
        if secret is None:
            raise WrongPassword(f"the key of {entry.alias!r} needs a password")
        keys.append(entry._replace(key=_decrypt_key(entry.key, secret, entry.alias)))
    return Store(tuple(keys), store.trusted)


def read_trusted(data: bytes, password: str | None) -> list[bytes]:
    """Return the trusted certificates and each key's leaf certificate, without decrypting keys."""
    store = _parse(data, password)
    leaves = [entry.chain[0] for entry in store.keys if entry.chain]
    return [entry.certificate for entry in store.trusted] + leaves


def _parse(data: bytes, password: str | None) -> Store:
    """Return all entries with their keys still encrypted."""
    if len(data) < 12 + _DIGEST_SIZE or not data.startswith((MAGIC, JCEKS_MAGIC)):
        raise KeyStoreError("the JKS store is damaged: it is truncated")
    body = data[:-_DIGEST_SIZE]
    if password is not None:
        digest = hashlib.sha1(_password_bytes(password) + _WHITENER + body).digest()
        if not hmac.compare_digest(digest, data[-_DIGEST_SIZE:]):
            raise WrongPassword("the password is wrong, or the JKS store is damaged")
    reader = _Reader(body)
    reader.take(4)
    version, count = reader.number(), reader.number()
    if version not in (1, 2):
        raise KeyStoreError(f"JKS version {version} is not supported")
    keys: list[KeyEntry] = []
    trusted: list[TrustedEntry] = []
    for _ in range(count):
        tag, alias = reader.number(), reader.text()
        reader.take(8)  # creation time
        if tag == _KEY:
            protected = reader.take(reader.number())
            chain = tuple(_certificate(reader, version) for _ in range(reader.number()))
            keys.append(KeyEntry(alias, protected, chain))
        elif tag == _TRUSTED:
            trusted.append(TrustedEntry(alias, _certificate(reader, version)))
        elif tag == _SECRET:
            # The entry is a serialized Java object without a length, so it cannot be skipped.
            raise KeyStoreError(
                f"entry {alias!r} is a secret key, which cannot be read from a JCEKS store: "
                "delete it with `keytool -delete`, or convert the store with "
                "`keytool -importkeystore -deststoretype PKCS12`"
            )
        else:
            raise KeyStoreError(f"the JKS store is damaged: an entry has tag {tag}")
    if not reader.at_end:
        raise KeyStoreError("the JKS store is damaged: it has trailing bytes")
    return Store(tuple(keys), tuple(trusted))


def write(
    store: Store, password: str, *, now_ms: int, random_bytes: Callable[[int], bytes]
) -> bytes:
    """Return a JKS file whose keys use the store password. ``now_ms`` dates the entries."""
    out = [MAGIC, struct.pack(">ii", 2, len(store.keys) + len(store.trusted))]
    for entry in store.keys:
        protected = _encrypt_key(entry.key, password, random_bytes(_DIGEST_SIZE))
        out += [
            *_entry_header(_KEY, entry.alias, now_ms),
            struct.pack(">i", len(protected)),
            protected,
        ]
        out.append(struct.pack(">i", len(entry.chain)))
        for certificate in entry.chain:
            out += _certificate_parts(certificate)
    for trusted in store.trusted:
        out += _entry_header(_TRUSTED, trusted.alias, now_ms)
        out += _certificate_parts(trusted.certificate)
    body = b"".join(out)
    return body + hashlib.sha1(_password_bytes(password) + _WHITENER + body).digest()


def _entry_header(tag: int, alias: str, now_ms: int) -> list[bytes]:
    # Java looks up aliases in lower case.
    return [struct.pack(">i", tag), _text(alias.lower()), struct.pack(">q", now_ms)]


def _certificate_parts(certificate: bytes) -> list[bytes]:
    return [_text("X.509"), struct.pack(">i", len(certificate)), certificate]


def _certificate(reader: _Reader, version: int) -> bytes:
    if version == 2:
        kind = reader.text()
        if kind not in ("X.509", "X509"):
            raise KeyStoreError(f"certificate type {kind!r} is not supported")
    return reader.take(reader.number())


def _text(text: str) -> bytes:
    data = _to_modified_utf8(text)
    return struct.pack(">H", len(data)) + data


def _password_bytes(password: str) -> bytes:
    return password.encode("utf-16-be")


# -- key encryption ----------------------------------------------------------------------------


def _key_stream(secret: bytes, salt: bytes, size: int) -> bytes:
    stream = bytearray()
    digest = salt
    while len(stream) < size:
        digest = hashlib.sha1(secret + digest).digest()
        stream += digest
    return bytes(stream[:size])


def _xor(left: bytes, right: bytes) -> bytes:
    return (int.from_bytes(left, "big") ^ int.from_bytes(right, "big")).to_bytes(len(left), "big")


def _encrypt_key(key: bytes, password: str, salt: bytes) -> bytes:
    secret = _password_bytes(password)
    ciphertext = salt + _xor(key, _key_stream(secret, salt, len(key)))
    ciphertext += hashlib.sha1(secret + key).digest()
    return der.encode(
        der.SEQUENCE,
        der.encode(der.SEQUENCE, _KEY_PROTECTOR, der.NULL),
        der.encode(der.OCTET_STRING, ciphertext),
    )


def _decrypt_key(protected: bytes, password: str, alias: str) -> bytes:
    try:
        (_, algorithm, _), (tag, ciphertext, _) = der.elements(der.content(protected, der.SEQUENCE))
    except der.DerError, ValueError:
        raise KeyStoreError(f"the key of {alias!r} is damaged") from None
    if tag != der.OCTET_STRING or not _is_sequence(protected):
        raise KeyStoreError(f"the key of {alias!r} is damaged")
    if algorithm.startswith(_JCEKS_PROTECTOR):
        return _decrypt_jceks_key(algorithm[len(_JCEKS_PROTECTOR) :], ciphertext, password, alias)
    if not algorithm.startswith(_KEY_PROTECTOR):
        raise KeyStoreError(f"the key of {alias!r} is encrypted with an unsupported algorithm")
    if len(ciphertext) <= 2 * _DIGEST_SIZE:
        raise KeyStoreError(f"the key of {alias!r} is damaged")
    secret = _password_bytes(password)
    salt, cipher = ciphertext[:_DIGEST_SIZE], ciphertext[_DIGEST_SIZE:-_DIGEST_SIZE]
    key = _xor(cipher, _key_stream(secret, salt, len(cipher)))
    if not hmac.compare_digest(hashlib.sha1(secret + key).digest(), ciphertext[-_DIGEST_SIZE:]):
        raise WrongPassword(f"the password of the key of {alias!r} is wrong (ssl.key.password)")
    return key


def _decrypt_jceks_key(parameters: bytes, ciphertext: bytes, password: str, alias: str) -> bytes:
    try:
        (_, salt, _), (_, rounds, _) = der.elements(der.content(parameters, der.SEQUENCE))
    except der.DerError, ValueError:
        raise KeyStoreError(f"the key of {alias!r} is damaged") from None
    count = int.from_bytes(rounds, "big")
    if len(salt) != 8 or not 1 <= count <= _ROUNDS_MAX or not ciphertext or len(ciphertext) % 8:
        raise KeyStoreError(f"the key of {alias!r} is damaged")
    from cryptography.hazmat.primitives.ciphers import Cipher, modes

    try:
        from cryptography.hazmat.decrepit.ciphers.algorithms import TripleDES
    except ImportError:  # its place before cryptography 43
        if not TYPE_CHECKING:
            from cryptography.hazmat.primitives.ciphers.algorithms import TripleDES

    secret = password.encode("ascii", "replace")
    halves = [salt[:4], salt[4:]]
    if halves[0] == halves[1]:
        # Java tries to reverse the first half here, but a bug overwrites one byte.
        halves[0] = bytes((salt[3], salt[0], salt[1], salt[3]))
    stream = b""
    for digest in halves:
        for _ in range(count):
            digest = hashlib.md5(digest + secret).digest()
        stream += digest
    decryptor = Cipher(TripleDES(stream[:24]), modes.CBC(stream[24:])).decryptor()
    padded = decryptor.update(ciphertext) + decryptor.finalize()
    padding = padded[-1]
    key = padded[:-padding]
    wrong = not 1 <= padding <= 8 or padded[len(key) :] != bytes((padding,)) * padding
    if wrong or not _is_sequence(key):
        raise WrongPassword(f"the password of the key of {alias!r} is wrong (ssl.key.password)")
    return key


def _is_sequence(key: bytes) -> bool:
    """Return whether ``key`` is exactly one DER sequence, as a valid key is."""
    try:
        return len(list(der.elements(key))) == 1 and bool(der.content(key, der.SEQUENCE))
    except der.DerError:
        return False


# -- Java's modified UTF-8 -----------------------------------------------------------------------


def _to_modified_utf8(text: str) -> bytes:
    units = text.encode("utf-16-be", "surrogatepass")
    out = bytearray()
    for (unit,) in struct.iter_unpack(">H", units):
        if unit == 0:
            out += b"\xc0\x80"
        else:
            out += chr(unit).encode("utf-8", "surrogatepass")
    return bytes(out)


def _from_modified_utf8(data: bytes) -> str:
    text = data.replace(b"\xc0\x80", b"\0").decode("utf-8", "surrogatepass")
    return text.encode("utf-16-be", "surrogatepass").decode("utf-16-be")
