"""The features of a site, in the order in which they are set up."""

import base64
import json
import os
import shutil
from pathlib import Path

from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages import k19_create_topics as k19
from tests.histories.record import Recorder
from tests.rehearsal import clients
from tests.rehearsal.clients import Sender, settings_of
from tests.rehearsal.feature import FEATURES, Feature
from tests.rehearsal.model import DAY_MS, Topic
from tests.rehearsal.open_clients.application import FleetApplication
from tests.rehearsal.open_clients.client import PARTITIONS
from tests.rehearsal.open_clients.driver import TOPIC
from tests.rehearsal.open_clients.fleet import SHARE_GROUPS
from tests.rehearsal.site import Site, eventually

__all__ = ["FEATURES"]
# ruff: noqa: RUF012 (the base class declares the class variables)

BROKER_HOMES = ("file", "broker", "cluster")
ALL_HOMES = (*BROKER_HOMES, "topic")


def fill(site: Site, topic: Topic, count: int, size: int = 100, age_ms: int = 0) -> Sender:
    """Create a topic with records."""
    sender = Sender(settings_of(site), site.create_topic(topic))
    sender.write(range(count), size, age_ms)
    return sender


def read_all(site: Site, topic: str) -> list:
    """Return the records of a topic, from each partition's preferred replica."""
    addresses = {each.id: each.address for each in site.brokers}
    records = []
    for (name, index), replicas in site.assignment().items():
        if name == topic:
            with site.probe(addresses[replicas[0]]) as probe:
                records += probe.read(topic, index)
    return records


# -- the shape at the start, which the sites build ----------------------------------------------


class Managed(Feature, name="instance"):
    is_shape = True
    chance = 0.15


class Standalone(Feature, name="standalone"):
    is_shape = True
    chance = 0.2


class SeveralBrokers(Feature, name="several-brokers"):
    is_shape = True
    excludes = ("instance", "standalone")
    chance = 0.3


class PreviousRelease(Feature, name="previous-release"):
    is_shape = True
    chance = 0.3


# -- access -------------------------------------------------------------------------------------


class Security(Feature, name="security"):
    """SASL_SSL on all listeners, users and ACLs."""

    def __init__(self, home):
        super().__init__(home)
        self.revoked = [("app", "Never-a-password-1")]

    def configure(self, site):
        for user in ("app", "guest", "barred", "stranger"):
            site.passwords.setdefault(user, site.new_password())
            site.kavka(f"users set {user} {site.password_option(user)}")

    def grant(self, site):
        everything = "--topic * --group * --transactional-id app --idempotent"
        site.kavka(f"acls add --allow-principal User:app --producer --consumer {everything}")
        readers = "--allow-principal User:guest --allow-principal User:barred"
        site.kavka(f"acls add {readers} --consumer --topic archive --group reports")

    def check(self, site):
        for where, address in site.endpoints():
            if not site.admits(address, "app"):
                yield f"{where} refuses the application"
            if site.admits(address, "stranger"):
                yield f"{where} admits a user without ACLs"
            for user, password in self.revoked:
                if site.admits(address, user, password=password):
                    yield f"{where} admits {user} with a revoked password"


class PublicAccess(Feature, name="public-access"):
    needs = ("security",)

    def configure(self, site):
        addresses = " ".join(f"--address {each.id}={each.public}" for each in site.brokers)
        site.through_console(f"listeners public {addresses}")

    equip = configure


class ReplacedCertificate(Feature, name="replaced-certificate"):
    """A renewed certificate, uploaded with ``kavka certs replace``."""

    needs = ("security",)
    survives_recovery = True

    def configure(self, site):
        renewed = site.directory / "renewed"
        shutil.copytree(site.certs, renewed, dirs_exist_ok=True)
        password = f"--password-file {site.store_password}"
        site.inline(f"certs generate --dir {renewed} --keep-ca --overwrite {password}")
        self.upload(site, renewed)

    def equip(self, site):
        self.upload(site)

    def upload(self, site, certs: Path | None = None, trust_store: Path | None = None):
        """Upload the key store in ``certs``, or the latest one again."""
        self.certs = certs or self.certs
        password = site.store_password
        options = f"--key-store {self.certs}/server.keystore.jks --password-file {password}"
        if trust_store:
            options += f" --trust-store {trust_store} --trust-password-file {password}"
        site.through_console(f"certs replace {options}")

    def check(self, site):
        return other_certificates(site, self.certs)


def other_certificates(site: Site, certs: Path) -> list[str]:
    """Name the listeners that do not present the certificate in the directory ``certs``."""
    key_store = (certs / "server.keystore.jks").read_bytes()  # only its keys are encrypted
    wrong = []
    for where, address in site.endpoints():
        with site.probe(address) as probe:
            if probe.socket.getpeercert(binary_form=True) not in key_store:
                wrong.append(f"{where} presents another certificate")
    return wrong


class BarredUser(Feature, name="barred-user"):
    """A user with a password and ACLs, whom ``allowed.principals`` leaves out."""

    needs = ("security",)
    homes = ("file", "broker", "command")
    reaches_further_brokers = True
    survives_recovery = True
    allowed = ("admin", "app", "guest", "stranger")

    def broker_rules(self, site):
        principals = ";".join(f"User:{each}" for each in self.allowed)
        return {f"listener.name.{n.lower()}.allowed.principals": principals for n in site.listeners}

    def configure(self, site):
        if self.home == "command":
            for listener in site.listeners:
                site.through_console(f"listeners users {listener} {' '.join(self.allowed)}")

    def check(self, site):
        for where, address in site.endpoints(site.listeners):
            if site.admits(address, "barred"):
                yield f"{where} admits the barred user"


class BarredAddress(Feature, name="barred-address"):
    homes = (*BROKER_HOMES, "command")
    reaches_further_brokers = True
    survives_recovery = True
    source = "127.0.0.66"
    rules = {"source.deny": source}

    def configure(self, site):
        super().configure(site)
        if self.home == "command":
            for listener in site.listeners:
                rules = f"--allow 127.0.0.0/8 --deny {self.source}"
                site.through_console(f"listeners sources {listener} {rules}")

    def check(self, site):
        # Rules without a prefix spare the inter-broker listener.
        for where, address in site.endpoints(site.listeners):
            if site.admits(address, source=self.source):
                yield f"{where} admits the barred address"


class Encryption(Feature, name="encryption"):
    homes = ALL_HOMES
    reaches_further_brokers = True
    survives_recovery = True
    rules = {"log.encryption.enable": "true"}
    topic_rules = {"encryption.enable": "true"}

    def __init__(self, home):
        super().__init__(home)
        self.keys = []
        self.add_key()

    def add_key(self):
        self.keys.append(base64.b64encode(os.urandom(32)).decode())

    def key_file(self, site) -> Path:
        """Write the current keys, and return the file."""
        new = site.write("new.keys", "".join(f"{each}\n" for each in self.keys))
        return new.replace(site.directory / "encryption.keys")

    def file_settings(self, site):
        return super().file_settings(site) | {"log.encryption.key.location": self.key_file(site)}

    def check(self, site):
        encrypted = [t for t in site.topics.values() if t.follows_rules or self.home != "topic"]
        for log_dir in site.log_dirs:
            for path in log_dir.rglob("*"):
                if path.is_file() and not path.suffix.endswith("index"):  # large and sparse
                    content = path.read_bytes()
                    if b"<record of " in content and any(t.marker in content for t in encrypted):
                        yield f"{path.parent.relative_to(site.directory)} has records in the clear"


# -- limits -------------------------------------------------------------------------------------


class MinInsync(Feature, name="min-insync"):
    homes = ALL_HOMES
    rules = topic_rules = {"min.insync.replicas": "2"}


class Quotas(Feature, name="quotas"):
    """A small default quota, and large ones for the known clients."""

    homes = ("users", "clients")

    def grant(self, site):
        entities = f"--entity-type {self.home if site.is_secure else 'clients'}"
        rates = ("producer_byte_rate", "consumer_byte_rate")
        for name in ("admin", "app"):
            site.alter(f"{entities} --entity-name {name}", dict.fromkeys(rates, 100_000_000))
        site.alter(f"{entities} --entity-default", dict.fromkeys(rates, 20_000))

    def check(self, site):
        archive = {p[1]: replicas for p, replicas in site.assignment().items() if p[0] == "archive"}
        for broker in site.brokers:
            if held := [index for index, replicas in archive.items() if broker.id in replicas]:
                with site.probe(broker.address, "guest") as probe:
                    response = probe.fetch("archive", 0, partition=held[0], max_bytes=70_000)
                if not response.throttle_time_ms:
                    yield f"broker {broker.id} does not throttle a client above its quota"


class Flavour(Feature, name="flavour"):
    """A flavour, with a bandwidth that backups and the check reach."""

    homes = BROKER_HOMES
    rules = {"instance.flavour": "100", "instance.bandwidth.bytes": "20000000"}

    def check(self, site):
        topic = k19.CreatableTopic(name="too-large", num_partitions=300, replication_factor=1)
        request = k19.CreateTopicsRequest(topics=[topic], timeout_ms=30_000, validate_only=True)
        addresses = {each.id: each.address for each in site.brokers}
        with site.probe(addresses[site.metadata().controller_id]) as probe:
            (result,) = probe.call(request, k19.CreateTopicsResponse, 3).topics
        if result.error_code != ErrorCode.POLICY_VIOLATION:
            yield f"a topic beyond the partition cap gets {ErrorCode(result.error_code).name}"


class DeleteWhenFull(Feature, name="time-base"):
    chance = 0.5
    homes = BROKER_HOMES
    rules = {"capacity.policy": "time_base"}


# -- topics and groups --------------------------------------------------------------------------


class OldRecords(Feature, name="old-records"):
    """A quiet topic whose records are older than the default retention."""

    homes = ALL_HOMES
    rules = {"log.retention.ms": str(1000 * DAY_MS)}
    topic_rules = {"retention.ms": str(1000 * DAY_MS)}

    def populate(self, site):
        fill(site, Topic("last-year", 2), 20, age_ms=365 * DAY_MS)


class Plain(Feature, name="plain"):
    """A busy topic, a large quiet one, and a new one after every step. Every site has these."""

    chance = 1

    def populate(self, site):
        fill(site, Topic("orders"), 30)
        # A throttle shows only on partitions that take several fetches to copy.
        archive = Topic("archive", 8, {"segment.bytes": "1048576"})
        fill(site, archive, 1000, size=32_000)

    def applications(self, site):
        yield clients.Writer(site, site.topics["orders"])

    def use(self, site):
        count = 0
        for name in [each for each in site.topics if each.startswith("new-")]:
            site.kavka(f"topics delete {name}")
            del site.topics[name]
            count = int(name.removeprefix("new-"))
        fill(site, Topic(f"new-{count + 1}", 1), 3)


class Compacted(Feature, name="compacted"):
    """A quiet topic that has lost values and tombstones, and one that is compacted all the time."""

    def populate(self, site):
        config = {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0"}
        config["segment.ms"] = "2000"
        site.create_topic(Topic("counters", 1, config))
        sender = fill(site, Topic("profiles", 2, config), 100, age_ms=300 * DAY_MS)
        site.alter("--topic profiles", {"delete.retention.ms": 0})
        sender.write(range(100, 400), 10_000, age_ms=200 * DAY_MS)
        sender.write([*range(100), *range(200, 220)], None, age_ms=100 * DAY_MS)
        ages = iter(range(99, 0, -1))

        def assert_compacted():
            sender.write(range(2), age_ms=next(ages) * DAY_MS)  # rolls the segments
            assert all(each.value for each in read_all(site, "profiles")), "tombstones stay"

        eventually(assert_compacted)
        site.kavka("configs alter --topic profiles --delete-config delete.retention.ms")

    def applications(self, site):
        yield clients.Updater(site, site.topics["counters"])


class Transactions(Feature, name="transactions"):
    def populate(self, site):
        site.create_topic(Topic("ledger", 2))

    def applications(self, site):
        yield clients.TransactionalWriter(site, site.topics["ledger"])


class Emptied(Feature, name="emptied"):
    """A quiet topic whose records were all deleted."""

    def populate(self, site):
        topic = Topic("emptied", 2)
        fill(site, topic, 20)
        for index in range(topic.partitions):
            site.kavka(f"records delete emptied --partition {index} --before-offset 10 --execute")
        topic.start_offset = 10
        topic.recorder = Recorder()


class Recreated(Feature, name="recreated"):
    """A topic that is recreated after every step, and one without a record, each with a group."""

    generation = 0

    def populate(self, site):
        site.create_topic(Topic("unwritten", 1))
        site.kavka("groups reset-offsets waiting --topic unwritten --to-earliest --execute")
        self._create(site)

    def use(self, site):
        site.kavka("topics delete recreated")
        self._create(site)

    def _create(self, site):
        """Commit only for the last partition, so that an inherited offset would show."""
        self.generation += 1
        topic = Topic("recreated", 1 + self.generation % 3)
        fill(site, topic, 3 * topic.partitions)
        last = f"recreated:{topic.partitions - 1}"
        site.kavka(f"groups reset-offsets restarted --topic {last} --to-offset 2 --execute")

    def check(self, site):
        last = site.topics["recreated"].partitions - 1
        for name, expected in (("waiting", {0: 0}), ("restarted", {last: 2})):
            (group,) = json.loads(site.kavka(f"groups describe {name} --json"))
            offsets = {each["partition"]: each["offset"] for each in group["partitions"]}
            if offsets != expected:
                yield f"the group {name} has the offsets {offsets} instead of {expected}"


class ClassicGroups(Feature, name="classic-groups"):
    """A group at work, and one that has stopped half-way."""

    def populate(self, site):
        site.kavka("groups reset-offsets reports --topic archive --to-offset 7 --execute")

    def applications(self, site):
        yield clients.Member(site, site.topics["orders"], "billing", "classic")

    def check(self, site):
        (group,) = json.loads(site.kavka("groups describe reports --json"))
        offsets = [each["offset"] for each in group["partitions"]]
        if offsets != [7] * site.topics["archive"].partitions:
            yield f"the stopped group has the offsets {offsets}"


class ConsumerGroup(Feature, name="consumer-group"):
    def applications(self, site):
        yield clients.Member(site, site.topics["orders"], "shipping", "consumer")


class ShareGroup(Feature, name="share-group"):
    def configure(self, site):
        site.alter("--group workers", {"share.auto.offset.reset": "earliest"})

    def applications(self, site):
        yield clients.Worker(site, site.topics["orders"], "workers")


class DeadLetters(Feature, name="dead-letters"):
    needs = ("share-group",)

    def configure(self, site):
        settings = {"topic.name": "dlq.orders", "copy.record.enable": "true"}
        prefixed = {f"errors.deadletterqueue.{name}": value for name, value in settings.items()}
        site.alter("--group workers", prefixed)

    def populate(self, site):
        config = {"errors.deadletterqueue.group.enable": "true"}
        site.create_topic(Topic("dlq.orders", 1, config, is_modelled=False))

    def check(self, site):
        orders = site.topics["orders"]
        letters = {each.value for each in read_all(site, "dlq.orders")}
        rejected = filter(clients.is_rejected, orders.acknowledged())
        if missing := [each for each in rejected if orders.contents[each][1] not in letters]:
            yield f"{len(missing)} rejected records have no letter"


class OpenClients(Feature, name="open-clients"):
    """Producers, consumers and admin clients of four libraries. They need about 2 GB of memory."""

    chance = 0

    def configure(self, site):
        for name in SHARE_GROUPS:
            site.alter(f"--group {name}", {"share.auto.offset.reset": "earliest"})

    def populate(self, site):
        site.create_topic(Topic(TOPIC, PARTITIONS, is_modelled=False))

    def applications(self, site):
        yield FleetApplication(site, site.topics[TOPIC])


# -- the console and the registry ---------------------------------------------------------------


class Schemas(Feature, name="schemas"):
    excludes = ("instance",)  # whose brokers would all get the same registry port

    def __init__(self, home):
        super().__init__(home)
        self.schemas = {}

    def call(self, site, registry, request, body=None):
        login = base64.b64encode(f"admin:{site.passwords['admin']}".encode()).decode()
        headers = {"Authorization": f"Basic {login}"} if site.is_secure else {}
        return site.http(registry, request, body, **headers)[0]

    def file_settings(self, site):
        return {} if site.is_secure else {"schema.registry.anonymous.access": "true"}

    def use(self, site):
        schema = {"type": "fixed", "name": "Id", "size": len(self.schemas) + 1}
        request = f"POST /subjects/id-{schema['size']}/versions"
        body = {"schema": json.dumps(schema)}
        given = eventually(lambda: self.call(site, site.registries[-1], request, body))["id"]
        assert given not in self.schemas, f"the schema id {given} was given again"
        self.schemas[given] = schema

    def check(self, site):
        for registry in site.registries:
            listed = self.call(site, registry, "GET /schemas")
            if {each["id"]: json.loads(each["schema"]) for each in listed} != self.schemas:
                yield f"the registry at {registry} has other schemas"


class Alarms(Feature, name="alarms"):
    rule = {"name": "Topics", "figure": "current_topics", "comparison": ">", "threshold": 1}

    def configure(self, site):
        channel = {"name": "Log", "target": {"kind": "log"}}
        eventually(lambda: site.api(site.consoles[0], "PUT /api/v1/channels/on-call", channel))
        site.api(site.consoles[0], "PUT /api/v1/alarm-rules/topics", self.rule)

    def check(self, site):
        for console in site.consoles:
            if "topics" not in site.api(console, "GET /api/v1/alarm-rules")["rules"]:
                yield f"the console at {console} lacks the alarm rule"
            if "on-call" not in site.api(console, "GET /api/v1/channels")["channels"]:
                yield f"the console at {console} lacks the channel"


class ApiToken(Feature, name="api-token"):
    needs = ("security",)

    def configure(self, site):
        self.token = eventually(site.new_token)

    def check(self, site):
        for console in site.consoles:
            site.http(console, "GET /api/v1/topics/orders", Authorization=f"Bearer {self.token}")
        return ()


# -- storage, which is sized once all records are there -----------------------------------------


class FullVolumes(Feature, name="full-volumes"):
    """Volumes that are two thirds full."""

    needs_root = True
    excludes = ("instance",)
    chance = 0.6

    def __init__(self, home):
        super().__init__(home)
        self.is_sized = False

    def use(self, site):
        if not self.is_sized:  # the internal topics exist only now
            used = max(shutil.disk_usage(each).used for each in site.log_dirs)
            site.resize_volumes(used * 3 // 2)
            self.is_sized = True


class FullBudget(Feature, name="full-budget"):
    """A budget of which one copy of all records takes two thirds."""

    excludes = ("full-volumes",)
    chance = 0.5
    homes = ("broker", "cluster")
    rules = {"capacity.budget.bytes": "52000000"}
