"""The admin writes that use the metadata store, and what a broker then shows of them.

A write is a function that takes a ``Site`` and returns a request. Brokers are given by name.
"""

from kavka.broker.security.acl.model import Operation, PatternType, Permission, Resource
from kavka.protocol.messages import k19_create_topics as k19
from kavka.protocol.messages import k20_delete_topics as k20
from kavka.protocol.messages import k30_create_acls as k30
from kavka.protocol.messages import k31_delete_acls as k31
from kavka.protocol.messages import k33_alter_configs as k33
from kavka.protocol.messages import k37_create_partitions as k37
from kavka.protocol.messages import k38_create_delegation_token as k38
from kavka.protocol.messages import k39_renew_delegation_token as k39
from kavka.protocol.messages import k40_expire_delegation_token as k40
from kavka.protocol.messages import k43_elect_leaders as k43
from kavka.protocol.messages import k44_incremental_alter_configs as k44
from kavka.protocol.messages import k45_alter_partition_reassignments as k45
from kavka.protocol.messages import k49_alter_client_quotas as k49
from kavka.protocol.messages import k51_alter_user_scram_credentials as k51
from kavka.protocol.messages import k64_unregister_broker as k64
from kavka.protocol.messages.k30018_read_stored_data import GROUPS, StoredItem
from kavka.protocol.messages.k30019_restore_stored_data import RestoreStoredDataRequest

NAME = "x"  # of the topic, the group, the user and the client
TOPIC, BROKER, GROUP = 2, 4, 32  # the types of config resources
HOUR_MS = 3_600_000

_TIMEOUT_MS = 12_000
_SET, _DELETE = 0, 1

# -- topics and brokers -------------------------------------------------------------------------


def create_topic(replicas="BD"):
    def request(site):
        assignment = k19.CreatableReplicaAssignment(broker_ids=site.ids_of(replicas))
        topic = k19.CreatableTopic(
            name=NAME, num_partitions=-1, replication_factor=-1, assignments=[assignment]
        )
        return k19.CreateTopicsRequest(topics=[topic], timeout_ms=_TIMEOUT_MS)

    return request


def delete_topic(site):
    return k20.DeleteTopicsRequest(topics=[k20.DeleteTopicState(name=NAME)], timeout_ms=_TIMEOUT_MS)


def add_partition(total):
    def request(site):
        added = [k37.CreatePartitionsAssignment(broker_ids=site.ids_of("BD"))]
        topic = k37.CreatePartitionsTopic(name=NAME, count=total, assignments=added)
        return k37.CreatePartitionsRequest(topics=[topic], timeout_ms=_TIMEOUT_MS)

    return request


def move(replicas):
    def request(site):
        partition = k45.ReassignablePartition(replicas=site.ids_of(replicas))
        topic = k45.ReassignableTopic(name=NAME, partitions=[partition])
        return k45.AlterPartitionReassignmentsRequest(topics=[topic], timeout_ms=_TIMEOUT_MS)

    return request


def elect(site):
    return k43.ElectLeadersRequest(topic_partitions=None, timeout_ms=_TIMEOUT_MS)


def unregister(name):
    return lambda site: k64.UnregisterBrokerRequest(broker_id=site.ids[name])


def assignment(site, broker):
    topic = broker.metadata.topics.get(NAME)
    partitions = [] if topic is None else topic.partitions.values()
    return ["".join(site.names[number] for number in each.replicas) for each in partitions]


def leader(site, broker):
    return site.names[broker.metadata.partition(NAME, 0).leader]


# -- ACLs ---------------------------------------------------------------------------------------


def acl(operation, pattern=PatternType.LITERAL, name=NAME):
    return k30.AclCreation(
        resource_type=Resource.TOPIC,
        resource_name=name,
        resource_pattern_type=pattern,
        principal=f"User:{NAME}",
        host="*",
        operation=operation,
        permission_type=Permission.ALLOW,
    )


def grant(operation, pattern=PatternType.LITERAL):
    return lambda site: k30.CreateAclsRequest(creations=[acl(operation, pattern)])


def grant_cluster_action(site):
    creation = acl(Operation.CLUSTER_ACTION, name="kafka-cluster")
    creation.resource_type = Resource.CLUSTER
    creation.principal = "User:ANONYMOUS"
    return k30.CreateAclsRequest(creations=[creation])


def revoke(operation, pattern=PatternType.LITERAL):
    selection = k31.DeleteAclsFilter(
        resource_type_filter=Resource.TOPIC,
        resource_name_filter=NAME,
        pattern_type_filter=pattern,
        principal_filter=f"User:{NAME}",
        host_filter="*",
        operation=operation,
        permission_type=Permission.ALLOW,
    )
    return lambda site: k31.DeleteAclsRequest(filters=[selection])


def allowed(site, broker):
    return [
        operation
        for operation in (Operation.READ, Operation.WRITE)
        if broker.authorizer.allowed(f"User:{NAME}", "10.0.0.1", operation, Resource.TOPIC, NAME)
    ]


# -- configs, quotas and users ------------------------------------------------------------------


def change_config(kind, key, value):
    """Set one config, or delete it if ``value`` is None."""
    operation = _DELETE if value is None else _SET
    config = k44.AlterableConfig(name=key, config_operation=operation, value=value)
    name = "" if kind == BROKER else NAME
    resource = k44.AlterConfigsResource(resource_type=kind, resource_name=name, configs=[config])
    return lambda site: k44.IncrementalAlterConfigsRequest(resources=[resource])


def clear_configs(kind):
    name = "" if kind == BROKER else NAME
    resource = k33.AlterConfigsResource(resource_type=kind, resource_name=name, configs=[])
    return lambda site: k33.AlterConfigsRequest(resources=[resource])


def restore_group_config(key, value):
    item = StoredItem(kind=GROUPS, name=NAME, key=key, value=value.encode())
    return lambda site: RestoreStoredDataRequest(items=[item])


def change_quota(value):
    """Set a quota, or remove it if ``value`` is None."""
    entity = [k49.EntityData(entity_type="client-id", entity_name=NAME)]
    step = k49.OpData(key="producer_byte_rate", value=value or 0, remove=value is None)
    return lambda site: k49.AlterClientQuotasRequest(
        entries=[k49.EntryData(entity=entity, ops=[step])]
    )


def add_user(site):
    user = k51.ScramCredentialUpsertion(
        name=NAME, mechanism=1, iterations=4096, salt=b"salt", salted_password=bytes(32)
    )
    return k51.AlterUserScramCredentialsRequest(upsertions=[user])


def delete_user(site):
    user = k51.ScramCredentialDeletion(name=NAME, mechanism=1)
    return k51.AlterUserScramCredentialsRequest(deletions=[user])


def overridden(entity_type, name=NAME):
    """Return the function that lists the names of an entity's overrides."""
    return lambda site, broker: sorted(broker.override_store.cached(entity_type).get(name, {}))


# -- delegation tokens --------------------------------------------------------------------------


def create_token(site):
    return k38.CreateDelegationTokenRequest(
        owner_principal_type=None, owner_principal_name=None, max_lifetime_ms=-1
    )


def renew_token(period_ms):
    return lambda site: k39.RenewDelegationTokenRequest(hmac=site.hmac, renew_period_ms=period_ms)


def expire_token(period_ms):
    return lambda site: k40.ExpireDelegationTokenRequest(
        hmac=site.hmac, expiry_time_period_ms=period_ms
    )


def token_hours(site, broker):
    """Return the hours that are left of each usable token."""
    tokens = broker.authentication.tokens.tokens
    usable = [each for each in tokens if tokens.usable(each.token_id)]
    return [round((each.expiry_ms - broker.clock.wall_ms()) / HOUR_MS) for each in usable]
