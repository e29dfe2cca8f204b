"""Single config requests, for tests of any broker."""

from kavka.protocol.messages import k10_find_coordinator as k10
from kavka.protocol.messages import k32_describe_configs as k32
from kavka.protocol.messages import k33_alter_configs as k33
from kavka.protocol.messages import k44_incremental_alter_configs as k44
from kavka.protocol.messages import k68_consumer_group_heartbeat as k68
from kavka.protocol.messages import k74_list_config_resources as k74
from tests.support.wire import WireClient

TOPIC, BROKER, BROKER_LOGGER, CLIENT_METRICS, GROUP = 2, 4, 8, 16, 32
SET, DELETE, APPEND = range(3)
GROUP_SOURCE = 8
GROUP_CONFIGS_OF_4_4 = (
    "errors.deadletterqueue.copy.record.enable",
    "errors.deadletterqueue.topic.name",
    "streams.assignor.name",
    "streams.rack.aware.assignment.tags",
)


class ConfigClient(WireClient):
    """A connection with helpers for the config APIs."""

    def describe_all(self, *resources, version=4):
        request = k32.DescribeConfigsRequest(
            resources=[
                k32.DescribeConfigsResource(
                    resource_type=kind, resource_name=name, configuration_keys=None
                )
                for kind, name in resources
            ],
            include_synonyms=True,
        )
        return self.call(request, k32.DescribeConfigsResponse, version).results

    def describe(self, kind, name):
        """Return the entries of one resource by name."""
        (result,) = self.describe_all((kind, name))
        assert result.error_code == 0, result.error_message
        return {entry.name: entry for entry in result.configs}

    def overrides(self, group):
        entries = self.describe(GROUP, group).values()
        return {each.name: each.value for each in entries if each.config_source == GROUP_SOURCE}

    def change(self, kind, name, configs, operation=SET, validate_only=False):
        """Send IncrementalAlterConfigs, and return the error code and message."""
        changes = [
            k44.AlterableConfig(name=key, config_operation=operation, value=value)
            for key, value in configs.items()
        ]
        resource = k44.AlterConfigsResource(resource_type=kind, resource_name=name, configs=changes)
        request = k44.IncrementalAlterConfigsRequest(
            resources=[resource], validate_only=validate_only
        )
        (result,) = self.call(request, k44.IncrementalAlterConfigsResponse, 1).responses
        return result.error_code, result.error_message

    def replace(self, kind, name, configs):
        """Send AlterConfigs, and return the error code and message."""
        values = [k33.AlterableConfig(name=key, value=value) for key, value in configs.items()]
        resource = k33.AlterConfigsResource(resource_type=kind, resource_name=name, configs=values)
        request = k33.AlterConfigsRequest(resources=[resource])
        (result,) = self.call(request, k33.AlterConfigsResponse, 2).responses
        return result.error_code, result.error_message

    def resources(self, *kinds, version=1):
        """Send ListConfigResources, and return the error code and the sorted resources."""
        request = k74.ListConfigResourcesRequest(resource_types=list(kinds))
        response = self.call(request, k74.ListConfigResourcesResponse, version)
        listed = [(each.resource_type, each.resource_name) for each in response.config_resources]
        return response.error_code, sorted(listed)

    def heartbeat_interval(self, group):
        """Join a consumer group, and return its heartbeat interval, or None after an error."""
        request = k68.ConsumerGroupHeartbeatRequest(
            group_id=group,
            member_id="member",
            rebalance_timeout_ms=1000,
            subscribed_topic_names=["t"],
            topic_partitions=[],
        )
        response = self.call(request, k68.ConsumerGroupHeartbeatResponse, 1)
        return None if response.error_code else response.heartbeat_interval_ms

    def find_coordinator(self, group):
        """Send FindCoordinator, which creates the offsets topic."""
        self.call(k10.FindCoordinatorRequest(key=group), k10.FindCoordinatorResponse, 1)
