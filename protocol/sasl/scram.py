"""SCRAM (RFC 5802, RFC 7677, KIP-84): key derivation and message formats.

These are pure functions built on ``hashlib``; callers store the credentials and drive the exchange.
A server stores the salt, iteration count, stored key and server key, never the password. Like
Kafka, this module does not apply SASLprep: names and passwords are used as plain UTF-8.
"""

import binascii
import hashlib
import hmac
from enum import Enum
from typing import Final, NamedTuple

from kavka.protocol.errors import ErrorCode, KafkaError

ITERATIONS_MIN: Final = 4096
"""The minimum iteration count for both SCRAM mechanisms.

It applies to stored credentials, and to the count that a server sends to a client.
"""

ITERATIONS_MAX: Final = 16384
"""The maximum iteration count that AlterUserScramCredentials accepts (KIP-554)."""

_MESSAGE_BYTES_MAX: Final = 65536


class ScramMechanism(Enum):
    """The SCRAM mechanisms that Kafka supports. The value is the name of the hash function."""

    SHA_256 = "sha256"
    SHA_512 = "sha512"

    @property
    def sasl_name(self) -> str:
        """The mechanism's SASL name, such as ``SCRAM-SHA-256``.

        A user's znode stores the credential under this name.
        """
        return f"SCRAM-SHA-{self.value[3:]}"

    @property
    def code(self) -> int:
        """The mechanism's number in the SCRAM credential APIs (KIP-554)."""
        return 1 if self is ScramMechanism.SHA_256 else 2

    @property
    def key_size(self) -> int:
        """The size of the stored key and the server key, in bytes."""
        return int(self.value[3:]) // 8


MECHANISMS: Final = {mechanism.sasl_name: mechanism for mechanism in ScramMechanism}


class ScramKeys(NamedTuple):
    """The two keys that a server derives from a password and stores."""

    stored_key: bytes
    server_key: bytes


class ScramCredential(NamedTuple):
    """A user's credential for one mechanism, as stored in the metadata store."""

    salt: bytes
    stored_key: bytes
    server_key: bytes
    iterations: int

    def __repr__(self) -> str:  # keeps the keys out of logs
        return f"<ScramCredential iterations={self.iterations}>"


class ScramError(Exception):
    """A malformed SCRAM message or stored credential. The error text never contains secrets."""


# -- key derivation -----------------------------------------------------------------------------


def check_iterations(iterations: int) -> None:
    """Raise KafkaError if a new credential may not have this iteration count."""
    if iterations < ITERATIONS_MIN:
        raise KafkaError(ErrorCode.UNACCEPTABLE_CREDENTIAL, "Too few iterations")
    if iterations > ITERATIONS_MAX:
        raise KafkaError(ErrorCode.UNACCEPTABLE_CREDENTIAL, "Too many iterations")


def salted_password(
    mechanism: ScramMechanism, password: str, salt: bytes, iterations: int
) -> bytes:
    """Hash a password with PBKDF2, which RFC 5802 calls Hi(password, salt, iterations).

    Blocks for a few milliseconds, so call it in a thread.
    """
    return hashlib.pbkdf2_hmac(mechanism.value, password.encode(), salt, iterations)


def derive_keys(mechanism: ScramMechanism, salted: bytes) -> ScramKeys:
    """Derive the stored key and the server key from a salted password."""
    client_key = hmac.digest(salted, b"Client Key", mechanism.value)
    return ScramKeys(
        hashlib.new(mechanism.value, client_key).digest(),
        hmac.digest(salted, b"Server Key", mechanism.value),
    )


def create_credential(
    mechanism: ScramMechanism, password: str, salt: bytes, iterations: int
) -> ScramCredential:
    """Create the credential for a password. Blocks like :func:`salted_password`."""
    keys = derive_keys(mechanism, salted_password(mechanism, password, salt, iterations))
    return ScramCredential(salt, keys.stored_key, keys.server_key, iterations)


def verify_password(mechanism: ScramMechanism, credential: ScramCredential, password: str) -> bool:
    """Check a password against a credential in constant time. Blocks while hashing."""
    salted = salted_password(mechanism, password, credential.salt, credential.iterations)
    return hmac.compare_digest(derive_keys(mechanism, salted).stored_key, credential.stored_key)


def verify_proof(
    mechanism: ScramMechanism, stored_key: bytes, auth_message: bytes, proof: bytes
) -> bool:
    """Check a client's proof against the stored key in constant time."""
    signature = hmac.digest(stored_key, auth_message, mechanism.value)
    if len(proof) != len(signature):
        return False
    client_key = bytes(a ^ b for a, b in zip(proof, signature, strict=True))
    return hmac.compare_digest(hashlib.new(mechanism.value, client_key).digest(), stored_key)


def client_proof(mechanism: ScramMechanism, salted: bytes, auth_message: bytes) -> bytes:
    """Compute the ClientProof, which shows the server that the client knows the password."""
    client_key = hmac.digest(salted, b"Client Key", mechanism.value)
    stored_key = hashlib.new(mechanism.value, client_key).digest()
    signature = hmac.digest(stored_key, auth_message, mechanism.value)
    return bytes(a ^ b for a, b in zip(client_key, signature, strict=True))


def server_signature(mechanism: ScramMechanism, server_key: bytes, auth_message: bytes) -> bytes:
    """Compute the ServerSignature, which shows the client that the server has the credential."""
    return hmac.digest(server_key, auth_message, mechanism.value)


# -- stored form (Kafka's ScramCredentialUtils) ---------------------------------------------------


def render_credential(credential: ScramCredential) -> str:
    """Format a credential as it is stored in the user's znode."""
    return (
        f"salt={encode(credential.salt)},stored_key={encode(credential.stored_key)},"
        f"server_key={encode(credential.server_key)},iterations={credential.iterations}"
    )


def parse_credential(mechanism: ScramMechanism, text: str) -> ScramCredential:
    """Parse a stored credential. Raises ScramError, which never quotes the credential."""
    values: dict[str, str] = {}
    for part in text.split(","):
        name, equals, value = part.partition("=")
        if not equals or name in values:
            raise ScramError("a stored credential is not a list of name=value pairs")
        values[name] = value
    if values.keys() != {"salt", "stored_key", "server_key", "iterations"}:
        raise ScramError(
            "a stored credential must have salt, stored_key, server_key and iterations"
        )
    iterations = values["iterations"]
    if not (iterations.isascii() and iterations.isdigit() and len(iterations) < 10):
        raise ScramError("the iteration count of a stored credential is not a number")
    credential = ScramCredential(
        decode(values["salt"]),
        decode(values["stored_key"]),
        decode(values["server_key"]),
        int(iterations),
    )
    sizes = {len(credential.stored_key), len(credential.server_key)}
    if sizes != {mechanism.key_size}:
        raise ScramError("the keys of a stored credential have the wrong size for the mechanism")
    return credential


# -- messages -------------------------------------------------------------------------------------


class ClientFirst(NamedTuple):
    """The client's first SCRAM message.

    Format: ``n,[a=<authzid>],n=<name>,r=<nonce>[,<extension>=<value>…]``.
    """

    gs2_header: str
    bare: str
    authorization_id: str
    name: str
    nonce: str
    extensions: dict[str, str]


class ClientFinal(NamedTuple):
    """The client's final SCRAM message, with its proof of the password.

    Format: ``c=<base64 of the gs2 header>,r=<nonce>[,…],p=<base64 of the proof>``.
    """

    channel_binding: bytes
    nonce: str
    proof: bytes
    without_proof: str


class ServerFirst(NamedTuple):
    """The server's first SCRAM message: ``r=<nonce>,s=<base64 of the salt>,i=<iterations>``."""

    nonce: str
    salt: bytes
    iterations: int


def parse_client_first(message: bytes) -> ClientFirst:
    """Parse a client-first message.

    Raises ScramError if it is malformed or requests channel binding, which Kafka does not support.
    """
    text = _text(message)
    binding, comma, rest = text.partition(",")
    identity, second_comma, bare = rest.partition(",")
    if not (comma and second_comma):
        raise ScramError("the first message has no GS2 header")
    if binding != "n":
        raise ScramError("channel binding is not supported")
    if identity and not identity.startswith("a="):
        raise ScramError("the authorization id in the GS2 header is malformed")
    authorization_id = unescape_name(identity[2:]) if identity else ""
    if identity and not authorization_id:
        raise ScramError("the authorization id is empty")
    attributes = bare.split(",")
    if len(attributes) < 2 or attributes[0][:2] != "n=" or attributes[1][:2] != "r=":
        # This also rejects a leading "m=…", which marks a mandatory extension.
        raise ScramError("the first message must contain the user and nonce")
    name, nonce = unescape_name(attributes[0][2:]), attributes[1][2:]
    if not name:
        raise ScramError("the user name is empty")
    if not nonce or not all("!" <= char <= "~" for char in nonce):
        raise ScramError("the nonce contains unprintable characters")
    extensions: dict[str, str] = {}
    for attribute in attributes[2:]:
        key, equals, value = attribute.partition("=")
        if not (equals and key.isascii() and key.isalpha() and value) or key in extensions:
            raise ScramError("a SCRAM extension is malformed")
        extensions[key] = value
    return ClientFirst(f"{binding},{identity},", bare, authorization_id, name, nonce, extensions)


def parse_client_final(message: bytes) -> ClientFinal:
    """Parse a client-final message. Raises ScramError if it is malformed."""
    text = _text(message)
    without_proof, found, proof = text.rpartition(",p=")
    attributes = without_proof.split(",")
    if not found or len(attributes) < 2 or attributes[0][:2] != "c=" or attributes[1][:2] != "r=":
        raise ScramError("the final message must contain the channel binding, nonce and proof")
    return ClientFinal(decode(attributes[0][2:]), attributes[1][2:], decode(proof), without_proof)


def parse_server_first(message: bytes) -> ServerFirst:
    """Parse a server-first message. Raises ScramError if it is malformed."""
    attributes = _text(message).split(",")
    if len(attributes) < 3 or [a[:2] for a in attributes[:3]] != ["r=", "s=", "i="]:
        raise ScramError("the server's first message must contain nonce, salt and iterations")
    iterations = attributes[2][2:]
    if not (iterations.isascii() and iterations.isdigit() and len(iterations) < 10):
        raise ScramError("the server's iteration count is not a number")
    return ServerFirst(attributes[0][2:], decode(attributes[1][2:]), int(iterations))


def render_server_first(nonce: str, salt: bytes, iterations: int) -> str:
    return f"r={nonce},s={encode(salt)},i={iterations}"


def escape_name(name: str) -> str:
    """Encode a name as a ``saslname`` by escaping commas and equals signs."""
    return name.replace("=", "=3D").replace(",", "=2C")


def unescape_name(text: str) -> str:
    """Decode a ``saslname``. Raises ScramError if it contains NUL or an unescaped ``=``."""
    if "\0" in text or text.count("=") != text.count("=2C") + text.count("=3D"):
        raise ScramError("a user name is not escaped correctly")
    return text.replace("=2C", ",").replace("=3D", "=")


def encode(data: bytes) -> str:
    """Encode as Base64 with padding, like Kafka."""
    return binascii.b2a_base64(data, newline=False).decode()


def decode(text: str) -> bytes:
    """Decode Base64. Raises ScramError if the text is invalid."""
    try:
        return binascii.a2b_base64(text.encode("ascii"), strict_mode=True)
    except binascii.Error, UnicodeEncodeError:
        raise ScramError("a value is not valid Base64") from None


def _text(message: bytes) -> str:
    if len(message) > _MESSAGE_BYTES_MAX:
        raise ScramError("the message is too long")
    try:
        return message.decode()
    except UnicodeDecodeError:
        raise ScramError("the message is not UTF-8") from None
