"""Instance errors. Their messages are written for users."""


class InstanceError(Exception):
    """An instance operation is invalid or has failed."""


class InstanceNotFound(InstanceError):
    """No instance has the given name or id."""


class InvalidInstanceState(InstanceError):
    """The instance's state does not allow the operation."""


class RestartRefused(InstanceError):
    """A rolling restart left a broker running, because a topic has too few replicas without it."""


class ImmutableSetting(InstanceError):
    """The setting cannot be changed after the instance is created."""


class StartFailed(InstanceError):
    """A process failed to start."""
