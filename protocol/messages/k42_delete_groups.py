"""DeleteGroups: delete empty groups and their committed offsets.

Versions:

* v2: Uses the flexible encoding, with compact lengths and tagged fields.
* v3: Each result may have an error message.
"""

from kavka.protocol.schema import Message, Struct, array, int16, int32, string


class DeleteGroupsRequest(Message, key=42, versions=(0, 3), flexible=2):
    groups_names: list[str] = array(string)


class DeletableGroupResult(Struct):
    group_id: str = string()
    error_code: int = int16()
    error_message: str | None = string(since=3, nullable=True, default=None)


class DeleteGroupsResponse(Message, key=42, versions=(0, 3), flexible=2):
    throttle_time_ms: int = int32()
    results: list[DeletableGroupResult] = array(DeletableGroupResult)
