"""CheckAccess (private API): evaluate the ACLs for a user of the management process."""

from typing import Final

from kavka.protocol.schema import Message, array, boolean, int8, int16, int32, string

NAMES_MAX: Final = 500
"""The maximum number of resource names in one request."""


class CheckAccessRequest(Message, key=30_013, versions=(0, 0), flexible=0):
    principal: str = string()
    host: str = string()  # the user's IP address
    resource_type: int = int8()
    operation: int = int8()
    names: list[str] = array(string)
    credentials_of: str = string(tag=0)  # a user name; asks for digests instead of a decision


class CheckAccessResponse(Message, key=30_013, versions=(0, 0), flexible=0):
    throttle_time_ms: int = int32()
    error_code: int = int16()
    allowed: list[str] = array(string)  # the names on which the operation is allowed
    has_no_users: bool = boolean(tag=0)  # set only in response to a request without a principal
    scram_digests: list[str] = array(string, tag=1)
    jaas_digest: str = string(tag=2)  # an unsalted hash of the password, so never store it
    allows_all: bool = boolean(tag=3)  # the operation is allowed whatever the name
