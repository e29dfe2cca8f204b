"""Limits on what clients can store. For the limits on one schema, see ``schemas/limits.py``.

They apply to requests only. Records that are already in the topic are always loaded.
"""

from typing import Final

from kavka.protocol.messages import k30012_append_schemas

_MIB: Final = 1024 * 1024

MAX_ENTRIES: Final = 200_000
"""Maximum total number of versions (including soft-deleted ones), configs, modes and contexts."""

MAX_STORED_BYTES: Final = 256 * _MIB
"""Maximum total size of the Kafka records that store the versions, configs, modes and contexts."""

MAX_VERSIONS: Final = 10_000
"""Maximum number of versions of one subject, including soft-deleted ones."""

MAX_NAME_BYTES: Final = 512
"""Maximum size of a subject name, including its context prefix."""

MAX_CONTRACT_BYTES: Final = 64 * 1024
"""Maximum size of a version's metadata and rules together. It also applies to each config."""

MAX_BODY_BYTES: Final = 4 * _MIB
"""Maximum size of a request body. JSON escaping makes a body larger than the schema in it."""

MAX_CONNECTIONS: Final = 2_048
"""Maximum number of open connections. Further ones wait."""

MAX_REQUESTS: Final = 2 * MAX_CONNECTIONS
"""Maximum number of running and waiting requests, including those whose client has disconnected."""

MAX_RUNNING_REQUESTS: Final = 64
"""Maximum number of requests that run at once, each with its body in memory."""

MAX_WRITE_BYTES: Final = k30012_append_schemas.MAX_WRITE_BYTES
"""Maximum total size of the Kafka records that one request writes."""

MAX_LISTED_SCHEMAS: Final = 1_000
"""Maximum number of schemas in one response of ``GET /schemas``."""

MAX_NUMBER: Final = 2**31 - 1
"""The highest allowed schema id or version number."""
