"""DescribeUserScramCredentials: list users' SCRAM mechanisms and iteration counts (KIP-554).

All versions use the flexible encoding, with compact lengths and tagged fields.
"""

from kavka.protocol.schema import (
    Message,
    Struct,
    array,
    binary,
    boolean,
    int8,
    int16,
    int32,
    string,
)


class UserName(Struct):
    name: str = string()


class DescribeUserScramCredentialsRequest(Message, key=50, versions=(0, 0), flexible=0):
    users: list[UserName] | None = array(UserName, nullable=True)
    with_salts: bool = boolean(tag=554)  # Kavka's own; Kafka skips unknown tags


class CredentialInfo(Struct):
    mechanism: int = int8()
    iterations: int = int32()
    salt: bytes = binary(tag=554)


class DescribeUserScramCredentialsResult(Struct):
    user: str = string()
    error_code: int = int16()
    error_message: str | None = string(nullable=True, default=None)
    credential_infos: list[CredentialInfo] = array(CredentialInfo)


class DescribeUserScramCredentialsResponse(Message, key=50, versions=(0, 0), flexible=0):
    throttle_time_ms: int = int32()
    error_code: int = int16()
    error_message: str | None = string(nullable=True, default=None)
    results: list[DescribeUserScramCredentialsResult] = array(DescribeUserScramCredentialsResult)
