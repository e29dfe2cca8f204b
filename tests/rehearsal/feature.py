"""The base class of the features that a site can use."""

from collections.abc import Iterable
from typing import ClassVar

from tests.rehearsal.clients import Application
from tests.rehearsal.site import Broker, Site

FEATURES: dict[str, type["Feature"]] = {}


class Feature:
    """A feature in use. A subclass overrides only what it needs, and is listed in FEATURES."""

    needs: ClassVar[tuple[str, ...]] = ()
    excludes: ClassVar[tuple[str, ...]] = ()
    """Earlier features that this one cannot be combined with."""
    needs_root: ClassVar[bool] = False
    is_shape: ClassVar[bool] = False
    """Whether it only says how the site starts, so that ``all`` leaves it out."""
    chance: ClassVar[float] = 0.8
    """The share of seeds that use the feature. With 0, even ``all`` leaves it out."""
    homes: ClassVar[tuple[str, ...]] = ("",)
    """Where its rules can be set: ``file``, ``broker``, ``cluster``, ``topic``, or its own ways."""
    reaches_further_brokers: ClassVar[bool] = False
    """Whether a machine's further brokers take the first one's own rules."""
    survives_recovery: ClassVar[bool] = False
    """Whether ``kavka cluster recover`` restores its rules from the brokers' disks."""
    rules: ClassVar[dict[str, str]] = {}
    topic_rules: ClassVar[dict[str, str]] = {}
    """The same rules as topic configs."""

    def __init_subclass__(cls, name: str) -> None:
        FEATURES[name] = cls

    def __init__(self, home: str) -> None:
        self.home = home

    def broker_rules(self, site: Site) -> dict[str, str]:
        return self.rules

    def rules_in(self, home: str, site: Site) -> dict[str, str]:
        if home != self.home:
            return {}
        return self.topic_rules if home == "topic" else self.broker_rules(site)

    def file_settings(self, site: Site) -> dict[str, str]:
        return self.rules_in("file", site)

    def welcome(self, site: Site, brokers: list[Broker]) -> None:
        """Set what each broker needs for itself."""
        for broker in brokers:
            site.alter(f"--broker {broker.id}", self.rules_in("broker", site))

    def equip(self, site: Site) -> None:
        """Repeat the commands that a new machine needs."""

    def configure(self, site: Site) -> None:
        """Set what holds for the cluster. This is repeated only if the metadata is lost."""
        site.alter("--entity-type brokers --entity-default", self.rules_in("cluster", site))

    def grant(self, site: Site) -> None:
        """Set ACLs and quotas, which a backup holds."""

    def populate(self, site: Site) -> None:
        """Create topics and write their past."""

    def applications(self, site: Site) -> Iterable[Application]:
        return ()

    def use(self, site: Site) -> None:
        """Make a small change, after every step has been checked."""

    def check(self, site: Site) -> Iterable[str]:
        """Yield what is wrong with the feature's effect. This may be repeated."""
        return ()
