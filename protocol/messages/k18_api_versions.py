"""ApiVersions: list the APIs and versions that a broker supports.

Versions:

* v1: The response includes the throttle time.
* v3: Uses the flexible encoding. The request names the client software (KIP-511), and the response
  lists the broker's features (KIP-584).
* v4: The response may list features whose minimum version is 0.
* v5: The request may name the cluster and node that the client expects (KIP-1242).

All versions use response header v0, so that any client can parse the response.
"""

from kavka.protocol.schema import Message, Struct, array, boolean, int16, int32, int64, string


class ApiVersionsRequest(Message, key=18, versions=(0, 5), flexible=3):
    client_software_name: str = string(since=3)
    client_software_version: str = string(since=3)
    cluster_id: str | None = string(since=5, nullable=True, default=None)
    node_id: int = int32(since=5, default=-1)


class ApiVersion(Struct):
    api_key: int = int16()
    min_version: int = int16()
    max_version: int = int16()


class SupportedFeatureKey(Struct):
    name: str = string()
    min_version: int = int16()
    max_version: int = int16()


class FinalizedFeatureKey(Struct):
    name: str = string()
    max_version_level: int = int16()
    min_version_level: int = int16()


class ApiVersionsResponse(Message, key=18, versions=(0, 5), flexible=3):
    error_code: int = int16()
    api_keys: list[ApiVersion] = array(ApiVersion)
    throttle_time_ms: int = int32(since=1)
    supported_features: list[SupportedFeatureKey] = array(SupportedFeatureKey, since=3, tag=0)
    finalized_features_epoch: int = int64(since=3, tag=1, default=-1)
    finalized_features: list[FinalizedFeatureKey] = array(FinalizedFeatureKey, since=3, tag=2)
    zk_migration_ready: bool = boolean(since=3, tag=3)
