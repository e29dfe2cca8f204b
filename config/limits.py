"""Hard limits on the resources that one client, request or file can consume.

Limits that operators tune are settings (``socket.request.max.bytes``, ``max.connections.per.ip``).
The constants here protect the broker regardless of those settings.
"""

from typing import Final

KIB: Final = 1024
MIB: Final = 1024 * KIB

# -- frames --------------------------------------------------------------------------------

FRAME_BYTES_MIN: Final = 8
"""Size of the smallest valid request: API key, version and correlation ID."""

FRAME_BYTES_MAX_BEFORE_AUTHENTICATION: Final = 512 * KIB
"""Maximum frame size before SASL authentication (Kafka's sasl.server.max.receive.size)."""

RECEIVE_BUFFER_BYTES: Final = 256 * KIB
"""Size of the receive buffer that all connections share. A larger frame gets its own buffer."""

STRING_BYTES_MAX: Final = 32767
"""Maximum string length. Before the flexible versions, the length is an INT16."""

# -- connections ---------------------------------------------------------------------------

PENDING_REQUESTS_PER_CONNECTION_MAX: Final = 64
"""Number of pending requests at which the broker stops reading from a connection (backpressure)."""

QUEUED_BYTES_PER_CONNECTION_MAX: Final = 16 * MIB
"""Size of the unsent responses at which the broker stops reading from a connection."""

RESPONSE_MEMORY_BYTES_MAX: Final = 64 * MIB
"""Total memory for the responses that are being decrypted or converted, or have not been sent.

When this memory is used up, consumers wait until some is freed.
"""

UNCOUNTED_RESPONSE_BYTES_MAX: Final = 64 * KIB
"""Memory for unsent responses that each connection has outside RESPONSE_MEMORY_BYTES_MAX.

Small responses therefore never wait for other clients.
"""

TLS_CHUNK_BYTES: Final = 128 * KIB
"""Bytes of a response that TLS encrypts at a time, and keeps while the socket is full."""

SATURATION_CLIENTS_MAX: Final = 1_000
"""Clients per second whose use of a saturated broker's time is recorded by name."""

LISTEN_BACKLOG: Final = 4096
"""Connections that the kernel queues while the event loop is busy."""

# -- records -------------------------------------------------------------------------------

DECOMPRESSED_BATCH_BYTES_MAX: Final = 128 * MIB
"""Maximum decompressed size of a batch whose records the broker must decode."""

CONVERTED_RECORDS_MAX: Final = 1_000_000
"""Maximum records in a batch that the broker must decode for a client.

Decoding this many records already takes seconds. The limit is needed because a zstd batch of a few
hundred bytes could hold 100 times as many records.
"""

CONCURRENT_CONVERSIONS_MAX: Final = 2
"""Maximum concurrent batch conversions. Each needs several times the batch's decompressed size."""

FETCH_BYTES_MAX: Final = 64 * MIB
"""Maximum size of a Fetch response, whatever the client requests (Kafka's default is 55 MiB)."""

# -- metadata and groups -------------------------------------------------------------------

PARTITIONS_PER_TOPIC_MAX: Final = 10_000
"""Maximum partitions per topic, which keeps the topic's znode below 1 MiB.

The partition limit of the instance size (``instance.flavour``) also applies.
"""

CLIENT_ID_CHARACTERS_LOGGED: Final = 128
"""Length to which client-supplied strings are truncated in log lines."""

CONFIG_CHARACTERS_MAX: Final = 512 * KIB
"""Total length of the overrides of one topic or broker. A znode holds 1 MiB."""

FRAME_MEMORY_BYTES_MAX: Final = 256 * MIB
"""Total memory for large requests that are being received or processed.

When this memory is used up, connections wait until some is freed. ``queued.max.request.bytes``
overrides this limit.
"""

FRAME_MEMORY_IDLE_BYTES_MAX: Final = 64 * MIB
"""Total size of the frame buffers that are pooled for reuse."""

FRAME_BYTES_PER_SECOND_MIN: Final = 16 * KIB
"""Minimum rate at which a client must send a large request or read a large response.

A slower client is disconnected if other connections are waiting for memory.
"""

# -- down-conversion and decryption --------------------------------------------------------

DOWN_CONVERTED_BYTES_MAX: Final = 4 * MIB
"""Maximum bytes per partition in a Fetch response that needs down-conversion."""

CONVERTED_FETCH_BYTES_MAX: Final = 4 * DOWN_CONVERTED_BYTES_MAX
"""Maximum total bytes in a Fetch response that needs down-conversion or decryption.

The limit is lower while other responses use part of RESPONSE_MEMORY_BYTES_MAX.
"""

ENCRYPTED_READ_BYTES_MAX: Final = 4 * MIB
"""Maximum bytes per read of an encrypted partition, unless a single batch is larger."""

# -- consumer groups -----------------------------------------------------------------------

GROUP_TEXT_CHARACTERS_MAX: Final = 8_000
"""Maximum length of a group ID, client ID, instance ID or protocol name.

The UTF-8 form must fit the INT16 length in a ``__consumer_offsets`` record.
"""

PENDING_MEMBERS_PER_GROUP_MAX: Final = 10_000
"""Maximum pending members per group: those that got MEMBER_ID_REQUIRED and have not rejoined.

Each pending member expires after its session timeout.
"""

# -- transactions --------------------------------------------------------------------------

TRANSACTIONAL_ID_CHARACTERS_MAX: Final = 8_000
"""Maximum length of a transactional ID.

The UTF-8 form must fit the INT16 length in a ``__transaction_state`` record.
"""

# -- share group state ---------------------------------------------------------------------

SHARE_STATE_BATCHES_MAX: Final = 45_000
"""Maximum number of state batches that are stored for one share partition.

With this many state batches, a snapshot of the share partition still fits in the default
``max.message.bytes``. In practice, the limit on record locks keeps the number far lower.
"""

# -- request cost --------------------------------------------------------------------------

ELEMENTS_PER_MESSAGE_MAX: Final = 100_000
"""Maximum array elements in one protocol message other than a response.

In an array of numbers, eight numbers count as one element. A request with the maximum number of
elements blocks the event loop for a second, and uses up to 100 MiB until the request completes.
"""

ELEMENTS_PER_RESPONSE_MAX: Final = 10_000_000
"""Maximum array elements in a response, which may list all partitions or producers."""

REQUEST_BYTES_MAX: Final = 16 * MIB
"""Maximum size of any request except Produce, whose records are checked in place."""

ERROR_MESSAGE_CHARACTERS_MAX: Final = 2_000
"""Length to which error messages are truncated, so that they fit an INT16 length as UTF-8."""

DELAYED_FETCH_PARTITIONS_MAX: Final = 500_000
"""Maximum total partitions in all delayed fetches, at about 400 bytes each.

Above this limit, fetches complete immediately instead of waiting.
"""

FETCH_SESSION_PARTITIONS_MAX: Final = 1_000_000
"""Maximum total partitions in all fetch sessions. At the limit, no new session is created."""

REPEATED_FETCH_ITEMS_MAX: Final = 200_000
"""Maximum total partitions and topics that are remembered for consumers without a fetch session.

Each takes about 700 bytes, or 1,700 if requests repeat a long topic name for every partition.
At the limit, further consumers' requests are decoded and read in full.
"""

SHARE_SESSION_PARTITIONS_MAX: Final = 20_000
"""Maximum partitions in one share session.

A session that would exceed the limit ends with SHARE_SESSION_LIMIT_REACHED.
"""

SHARE_SESSIONS_PARTITIONS_TOTAL_MAX: Final = 500_000
"""Maximum total partitions in all share sessions.

A session that would exceed the limit ends with SHARE_SESSION_LIMIT_REACHED.
"""

DEAD_LETTERS_PER_WRITE_MAX: Final = 500
"""Maximum number of dead letters in one record batch."""

DEAD_LETTER_BYTES_PER_WRITE_MAX: Final = MIB
"""Size of the records that are read and copied for one batch of dead letters, unless it has one."""

CONCURRENT_DEAD_LETTER_WRITES_MAX: Final = 16
"""Maximum number of batches of dead letters that a broker holds in memory."""

SHARE_WINDOW_EXCESS_MAX: Final = 20_000
"""Number of offsets by which a share partition may exceed its limit on in-flight records.

That limit is ``share.partition.max.record.locks``. The excess lets the broker deliver a record
batch whole when the limit falls inside the batch. A batch that needs a larger excess is delivered
in parts.
"""

GROUP_MEMBERS_BYTES_MAX: Final = 256 * MIB
"""Total memory for the subscriptions, assignments and names of all group members."""

SHARE_GROUP_PARTITIONS_MAX: Final = 100_000
"""Maximum total partitions of all share groups that one broker coordinates.

A partition counts once for each group that has consumed it. The partition stops counting when the
group, the group's offsets or the topic is deleted.
"""

GROUPS_WITH_CONFIGS_MAX: Final = 10_000
"""Maximum number of groups that have configs. Every broker keeps all of them in memory."""

GROUP_CONFIG_ID_CHARACTERS_MAX: Final = 1_000
"""Maximum length of the ID of a group that has configs. The ID becomes part of a znode's path."""

GROUP_CONFIG_VALUE_CHARACTERS_MAX: Final = 100
"""Maximum length of the value of a group config, other than a topic name."""

REBALANCES_KEPT_MAX: Final = 20_000
"""Total entries in the rebalance history of all groups, at about 500 bytes each."""

# -- requests to other brokers -------------------------------------------------------------

RESPONSE_BYTES_MAX: Final = 256 * MIB
"""Maximum size of a response from another broker.

The limit is generous because a replica fetch response can exceed the requested size by one batch.
"""

IN_FLIGHT_REQUESTS_MAX: Final = 1_000
"""Maximum in-flight requests on one connection to another broker."""

# -- authorization -------------------------------------------------------------------------

ACL_DECISIONS_MAX: Final = 50_000
"""Entries in the authorizer's cache, at about 250 bytes each. A full cache is cleared.

An entry with long names counts as several.
"""

ACL_NODE_BYTES_MAX: Final = 1_000_000
"""Maximum serialized size of the ACLs of one resource pattern. A znode holds 1 MiB."""

AUDIT_FAILURES_PER_MINUTE_MAX: Final = 30
"""Audit log lines per minute for one principal's denied or failed attempts at one action.

Further attempts are counted but not logged.
"""

AUDIT_TOTAL_FAILURES_PER_MINUTE_MAX: Final = 3_000
"""Audit log lines per minute for the denied or failed actions of all principals."""

AUDIT_LINES_PER_MINUTE_MAX: Final = 10_000
"""Maximum audit log lines per minute for successful actions.

The limit is high because no successful action should be missing from the log.
"""

AUDIT_SOURCES_MAX: Final = 2_000
"""Maximum (principal, action) pairs that are rate-limited separately within one minute."""

AUDIT_FILE_BYTES_MAX: Final = 4 * MIB
"""Size at which the audit log is rotated. One older file is kept."""

AUDIT_TEXT_CHARACTERS_MAX: Final = 250
"""Length to which names are truncated in the audit log."""

# -- admission -----------------------------------------------------------------------------

HELD_REJECTIONS_MAX: Final = 1_000
"""Maximum rejected connections that are held open to slow down the clients' reconnects.

Each one uses a file descriptor.
"""

SOURCE_RULE_SETS_MAX: Final = 200
"""Maximum number of named IP address sets in ``source.rule.sets``.

Sets can include other sets, so this also limits how deeply they can be nested.
"""

# -- TLS -----------------------------------------------------------------------------------

TLS_HANDSHAKE_SECONDS_MAX: Final = 15
"""Timeout for a client's TLS handshake, including the time that it is queued."""

KEY_STORE_BYTES_MAX: Final = 16 * MIB
"""Maximum size of a key store or trust store."""

# -- the Produce fast path -----------------------------------------------------------------

PRODUCE_PREFIXES_MAX: Final = 1_000
"""Maximum entries in a connection's cache of parsed Produce request prefixes.

A prefix is the part of a request that comes before the records. The Produce fast path caches one
prefix for each partition that the connection writes to.
"""

PRODUCE_PREFIX_BYTES_MAX: Final = MIB
"""Maximum total size of those prefixes, each of which repeats the client ID."""

BACKDATED_PRODUCERS_MAX: Final = 10_000
"""Maximum producers that a partition keeps although their records' timestamps have expired.

Above this limit, those that wrote first expire by their timestamps, as in Kafka. It matters most on
a new replica, which writes the batches of every producer in the log's history.
"""

ASSUMED_REFUSALS_MAX: Final = 1_000
"""Maximum producers of a partition that a new leader asks to resend their oldest batch.

Above this limit, it accepts an unknown producer's batch at any sequence, as Kafka does.
"""

REFUSED_BATCHES_MAX: Final = 4_096
"""Maximum partitions for which a connection remembers a refused batch, in about 1 MB.

Above this limit, the oldest is forgotten, and a later batch can overtake it as in Kafka.
"""

PRODUCE_REQUESTS_PER_APPEND_MAX: Final = 64
"""Maximum Produce requests of one connection that are appended to the log in one write.

Because these requests are accepted together, a connection's pending requests can exceed
PENDING_REQUESTS_PER_CONNECTION_MAX by this number.
"""

# -- statistics ----------------------------------------------------------------------------

STATISTICS_PARTITIONS_MAX: Final = 50
"""Partitions per DescribeStatistics response, so that it takes under a millisecond to build."""

DESCRIBED_CONNECTIONS_MAX: Final = 200
"""Connections per DescribeConnections response."""

# -- the console ---------------------------------------------------------------------------

MANAGEMENT_DATA_BYTES_MAX: Final = 512 * KIB
"""Maximum size of one console entry in the metadata store. ZooKeeper's limit is 1 MB."""

MANAGEMENT_ENTRIES_MAX: Final = 10_000
"""Maximum console entries of one kind in the metadata store."""

CONSOLE_CONNECTIONS_MAX: Final = 64
"""Maximum concurrent connections to the console. Further connections wait."""

CONSOLE_BODY_BYTES_MAX: Final = 16 * MIB
"""Maximum size of a request body for the REST API."""

CONSOLE_HEAD_SECONDS_MAX: Final = 15.0
"""Time for which an HTTP connection can stay open without sending a request."""

CONSOLE_BODY_SECONDS_MAX: Final = 120.0
"""Timeout for receiving a request body."""

CONSOLE_STALL_SECONDS_MAX: Final = 30.0
"""Timeout for an HTTP client that has stopped reading its response."""

TASKS_EXECUTING_MAX: Final = 100
"""Maximum unfinished console tasks (background operations, such as exports) in a cluster."""

TASKS_KEPT_MAX: Final = 200
"""Maximum tasks in the console's history. The oldest finished tasks are dropped first."""

EXPORTS_BYTES_MAX: Final = 20 * 1024 * MIB
"""Total disk space for the exports of one broker's console."""

EXPORT_CHUNK_BYTES: Final = 256 * KIB
"""Chunk size for downloading an export."""

INSTANCE_LOG_BYTES_MAX: Final = 64 * MIB
"""Size at which the log file of an instance's process is rotated. One older file is kept."""

# -- the metadata store --------------------------------------------------------------------

DELETED_TOPIC_IDS_KEPT: Final = 10_000
"""Number of the most recently deleted topics whose ids a cluster remembers.

Older ids are removed together, once they amount to a tenth of this number.
"""

LOSSES_KEPT: Final = 8
"""Number of a partition's latest losses of records for which committed offsets are lowered."""

LOSSES_EXPECTED_SECONDS: Final = 30.0
"""Time after a power loss for which a coordinator holds back offsets of leaderless partitions."""

STORE_CHILDREN_MAX: Final = 100_000
"""Maximum nodes that clients can create under one parent in the metadata store.

The limit exists because brokers list a node's children in a single response. It applies separately
to each of these: topics, the ACL patterns of one resource type, users, client IDs, delegation
tokens, and groups that commit with OffsetCommit v0.
"""

# -- the test fixtures ---------------------------------------------------------------------

FIXTURE_OPEN_FILES_MAX: Final = 65_536
"""The highest open file limit that a fixture sets in its user's process.

The user's child processes inherit the limit, and some programs size a table by it or close every
descriptor up to it. This value lets a broker keep its maximum of segments open.
"""
