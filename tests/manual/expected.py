"""Setup and expected output for the commands in the manual, and the blocks that are skipped.

A key of ``EXPECTED`` is a page, or ``page#anchor`` for a section that starts from a fresh
environment. Blocks are identified by their first line, without its comment.
"""

from collections.abc import Mapping
from typing import NamedTuple

from tests.manual.blocks import PAGES, ROOT, Block, anchors, blocks, is_generated
from tests.manual.reader import PASSWORD


class Expected(NamedTuple):
    """The expectations for one page or section."""

    before: str = ""
    """Setup commands that run first."""
    by_hand: Mapping[str, str] = {}
    """Commands for the manual steps that the text describes before a block."""
    until_ctrl_c: Mapping[str, str] = {}
    """The output after which a block that runs until Ctrl-C is interrupted."""
    shows: Mapping[str, str] = {}
    """Output that a block must print."""
    exit_codes: Mapping[str, int] = {}
    """The exit codes of the blocks that must fail."""
    not_run: Mapping[str, str] = {}
    """Skipped blocks, with the reason."""


HOSTS = ("kafka.example.org",)

# By default, a new group waits three seconds for more members.
RUNNING = "kavka serve --set group.initial.rebalance.delay.ms=0"

PASSWORD_INTO_SETTINGS = (
    f"sed 's/[*][*]*\"/{PASSWORD}\"/' certs/clients/java-9093.properties > admin.properties"
)

# Kafka's console tools on the PATH. Their jars must have been downloaded: python -m tests.java.
KAFKA_TOOLS = """
python -m tests.manual.kafka_tools kafka-bin
echo 'PATH=$HOME/kafka-bin:$PATH' >> .exported
"""

# A broker with TLS and SASL, and an admin's client settings.
SECURED = f"""
cat > server.properties <<END
listeners=PLAINTEXT://127.0.0.1:9092,SASL_SSL://localhost:9093
authorizer.class.name=kafka.security.authorizer.AclAuthorizer
super.users=User:ANONYMOUS;User:admin
group.initial.rebalance.delay.ms=0
END
kavka certs generate --config server.properties --user admin --dir certs > /dev/null
cat certs/server.tls.properties >> server.properties
{PASSWORD_INTO_SETTINGS}
cp admin.properties client.properties
"""
START = "kavka serve --config server.properties"
TLS = """
echo 'listeners=PLAINTEXT://127.0.0.1:9092,SASL_SSL://127.0.0.1:9093' > server.properties
"""
STORE_PASSWORD = "sed -n 's/^ssl.keystore.password=//p' certs/server.tls.properties > password.txt"
SECURED_RUNNING = f"""{SECURED}
kavka users set admin --config server.properties
{START}
"""

SERVICE = """
mkdir /var/lib/kavka
printf '%s\\n' log.dirs=/var/lib/kavka group.initial.rebalance.delay.ms=0 > server.properties
systemctl start kavka
kavka topics --create --topic orders --partitions 1
seq 30 | kavka produce --topic orders
kavka consume --topic orders --group billing --from-beginning --max-messages 20 > /dev/null
"""

# A running service, the configuration of a Kafka broker, and a stand-in for that broker.
KAFKA = """
mkdir -p kafka/config /var/lib/kavka
printf '%s\n' log.dirs=kafka-logs num.io.threads=8 > kafka/config/server.properties
printf '%s\n' log.dirs=/var/lib/kavka > server.properties
systemctl start kavka
kavka serve --set log.dirs=old --set port=9192 --set management.listener=
"""

# A console that requires a login, with one topic and one group.
CONSOLE = """
for user in alice bob; do echo Nests-in-9-chimneys | kavka users set $user; done
printf '%s\n' 'super.users=User:alice;User:ANONYMOUS' group.initial.rebalance.delay.ms=0 \
  authorizer.class.name=kafka.security.authorizer.AclAuthorizer > server.properties
systemctl start kavka
seq 30 | kavka produce --topic payments
kavka consume --topic payments --group billing --from-beginning --max-messages 30 > /dev/null
"""

# A console with TLS and a login, and the token of an admin.
WITH_TOKEN = f"""
kavka users set admin --config server.properties
systemctl start kavka
seq 30 | kavka produce --topic orders
ask() {{ curl -s --cacert certs/ca.crt -b jar -c jar -H 'Content-Type: application/json' "$@"; }}
ask https://localhost:9999/api/v1/session -d '{{"name": "admin", "password": "{PASSWORD}"}}'
ask https://localhost:9999/api/v1/tokens -d '{{}}' | cut -d '"' -f 4 > token.txt
"""

# The settings shown on the encryption page.
ENCRYPTED = """
mkdir /var/lib/kavka
printf '%s\n' log.dirs=/var/lib/kavka log.encryption.key.location=$PWD/encryption.keys \
  > server.properties
systemctl start kavka
kavka topics --create --topic orders --partitions 1
"""

# ~/kavka-tutorial, with nothing in it but the environment.
TUTORIAL = """
find . -maxdepth 1 -type l ! -name .venv -delete
mkdir .home
ln -s .. .home/kavka-tutorial
cat > .exported <<END
export HOME=$PWD/.home PYTEST_PLUGINS=kavka.testing KAVKA_CFG_GROUP_INITIAL_REBALANCE_DELAY_MS=0
END
"""
LAG_IN_THE_CONSOLE = """
curl -s http://127.0.0.1:9999/consumers/billing | tr '\\n' ' ' | sed 's/<[^>]*>//g' > page.txt
grep -E 'Consumers .* Total lag +2 .* State +Empty' page.txt
"""

ORDERS_ON_THREE_BROKERS = """
kavka topics create orders --replica-assignment 1:2:3,2:3:1,3:1:2
seq 30 | kavka produce orders
kavka consume orders --group billing --from-beginning --max-messages 30 > /dev/null
"""


def _cluster(brokers: int) -> str:
    """Return a command that runs a cluster, and prints the ready line that the reader awaits."""
    reword = "trap '' INT; sed -u 's/^The cluster is ready/kavka is ready/'"
    return f"kavka cluster up --brokers {brokers} > >({reword})"


def _stop_broker(broker: int) -> str:
    """Return commands that stop a broker of that cluster, and wait for its exit."""
    return f"""
pid=$(ss -Hltnp sport {9091 + broker} | grep -oP 'pid=\\K[0-9]+')
kill $pid
tail --pid $pid -f /dev/null
"""


BENCHMARK = "a benchmark that takes minutes"
CONTAINERS = "needs a container engine"
SUITE = "would run the test suite recursively"
CLUSTER = "needs several brokers; tests/cluster/test_management.py does it"
ROUTINE = "tests/cluster/test_routine_operations.py does it"
LONG = "a long test"
DOWNLOADS = "downloads packages"

EXPECTED = {
    "docs/monitoring.md": Expected(RUNNING),
    "docs/monitoring.md#prometheus-with-a-login": Expected(
        f"{SECURED}echo {PASSWORD} | kavka users set admin --config server.properties\n{START}"
    ),
    "docs/monitoring.md#alerting-rules": Expected(
        RUNNING,
        not_run={
            "curl -X PUT http://127.0.0.1:9999/api/v1/channels/on-call"
            " -H 'Content-Type: application/json'": "sends to a web server that is not there",
            "curl -X PUT http://127.0.0.1:9999/api/v1/heartbeat"
            " -H 'Content-Type: application/json'": "sends to a web server that is not there",
        },
    ),
    "README.md": Expected("touch .venv/bin/kavka"),  # keeps broker/run from reinstalling offline
    "README.md#a-managed-cluster": Expected(f"{KAFKA_TOOLS}echo {PASSWORD} >> .typed"),
    "docs/instances.md#a-managed-instance": Expected(
        f"echo {PASSWORD} >> .typed",
        by_hand={
            "kavka produce notes --value 'from the laptop'"
            " --context orders/java-client.properties": (
                "cp -r .kavka/instances/orders/certs/public orders"
            )
        },
        not_run={"mkdir -p orders": "needs an SSH server"},
    ),
    "docs/chaos.md": Expected(not_run={"kavka sweep": "needs a Spring project"}),
    "docs/junit.md": Expected(
        not_run={"-import org.springframework.kafka.test.context.EmbeddedKafka;": "an excerpt"}
    ),
    "docs/testing.md": Expected(TUTORIAL),
    "docs/tutorial.md": Expected(
        TUTORIAL,
        by_hand={"kavka groups describe billing": LAG_IN_THE_CONSOLE},
        exit_codes={"pytest -q --tb=short --kavka-chaos-sweep": 1},
        not_run={"python3 -m venv ~/kavka-tutorial/.venv": DOWNLOADS},
    ),
    "docs/security.md": Expected(
        "echo group.initial.rebalance.delay.ms=0 > server.properties",
        by_hand={
            "kavka users set alice --context admin.properties": (
                f"sed -i 's/[*][*]*/{PASSWORD}/' admin.properties"
            ),
            "echo 'first order' | kavka produce orders --context alice.properties": (
                f"sed -i 's/[*][*]*/{PASSWORD}/; /^username/s/admin/alice/' alice.properties"
            ),
            "import os": f"echo export ALICE_PASSWORD={PASSWORD} >> .exported",
        },
        exit_codes={"echo 'a refund' | kavka produce payments --context alice.properties": 1},
    ),
    "docs/encryption.md": Expected(
        by_hand={
            "kavka topics --create --topic payments --config encryption.enable=true": ENCRYPTED,
            "kavka encrypt --status /var/lib/kavka": "seq 9 | kavka produce --topic orders",
            "kavka encrypt --encryption-keys encryption.keys /var/lib/kavka": (
                "systemctl stop kavka"
            ),
        },
        shows={
            "kavka encrypt --status /var/lib/kavka": ": 1 segments",
            "kavka encrypt --encryption-keys encryption.keys /var/lib/kavka": "Rewrote",
            "kavka check --encryption-keys encryption.keys /var/lib/kavka": "payload: 9",
        },
    ),
    "docs/copy.md": Expected(
        SERVICE,
        shows={
            "kavka copy --from ./backup --to 127.0.0.1:9092 --topic orders --as orders-restored"
            " --until 2040-01-31T09:00": "Groups: billing"
        },
    ),
    "docs/copy.md#a-nightly-job": Expected(
        f"""
mkdir /var/lib/kavka
cat > server.properties <<END
listeners=SASL_SSL://:9093
advertised.listeners=SASL_SSL://kafka.example.org:9093
log.dirs=/var/lib/kavka
authorizer.class.name=kafka.security.authorizer.AclAuthorizer
super.users=User:admin
schema.registry.listener=:8081
group.initial.rebalance.delay.ms=0
END
kavka certs generate --host kafka.example.org --config server.properties --user admin > /dev/null
cat certs/server.tls.properties >> server.properties
{PASSWORD_INTO_SETTINGS}
kavka users set admin --config server.properties
systemctl start kavka
echo Nests-in-9-chimneys | kavka users set alice --context admin.properties
seq 30 | kavka produce orders --context admin.properties
kavka consume orders --group billing --from-beginning --max-messages 20 --context admin.properties
echo '"string"' > order.avsc
kavka schemas register orders-value order.avsc --context admin.properties
rclone config create remote alias remote=$PWD/remote
# The reader's directory stands for /etc/kavka.
echo 'cd() {{ test "$1" = /etc/kavka || builtin cd "$1"; }}' > .exported
""",
        by_hand={
            "(umask 077; rclone copy remote:backup /var/lib/kavka-backup)": (
                "systemctl stop kavka; rm -r /var/lib/kavka /var/lib/kavka-backup"
            )
        },
        shows={
            "kavka copy --from /var/lib/kavka-backup --to kafka.example.org:9093"
            " --to-config admin.properties": "users: 1",
            "kavka groups describe billing --context admin.properties": "orders-value",
        },
    ),
    "docs/cluster.md": Expected(
        until_ctrl_c={"kavka cluster up --brokers 3": "The cluster is ready"},
        by_hand={
            "kavka certs generate --host host1 --host host2 --host host3 --config server.properties"
            " --user admin": "printf '%s\\n' log.dirs=secured listeners=SASL_SSL://host1:9093 >"
            " server.properties"
        },
        not_run={"kavka cluster info --bootstrap-server host1:9092": "needs three hosts"},
    ),
    "docs/cluster.md#expand-a-standalone-broker": Expected(
        _cluster(3),
        by_hand={
            "kavka cluster replicate --all --replication-factor 3 --throttle 50000000": (
                "kavka topics create orders --replication-factor 1"
            )
        },
    ),
    "docs/cluster-maintenance.md": Expected(
        _cluster(4),
        by_hand={
            # The reader's option fail-with-body conflicts with -f.
            "until curl -sf http://127.0.0.1:9999/readyz/in-sync; do sleep 1; done": "rm .curlrc",
            "kavka cluster spread --dry-run": ORDERS_ON_THREE_BROKERS,
            "kavka cluster unregister --id 4": _stop_broker(4),
        },
        not_run={"systemctl restart kavka": ROUTINE},
    ),
    "docs/cluster-recovery.md": Expected(
        _cluster(3),
        by_hand={
            "kavka doctor --bootstrap-server localhost:9092": (
                f"kavka topics create orders{_stop_broker(3)}"
            )
        },
        exit_codes={"kavka doctor --bootstrap-server localhost:9092": 1},
        not_run={
            "zookeeper-shell.sh host1:2181/kafka get"
            " /brokers/topics/orders/partitions/0/state": "is a tool of Apache Kafka",
            "kavka elect --election-type unclean --topic orders --partition 0": CLUSTER,
            "kavka cluster recover --brokers 1,2,3"
            " --config server.properties": "tests/cluster/test_restore.py does it",
        },
    ),
    "docs/cores.md": Expected(
        not_run=dict.fromkeys(
            (
                "until curl -sf http://127.0.0.1:9999/readyz/in-sync; do sleep 1; done",
                "(echo; echo brokers.per.machine=3) >> /etc/kavka/server.properties",
                "kavka cluster info --bootstrap-server host1:9092",
                "kavka cluster spread --bootstrap-server host1:9092 --throttle 50000000",
            ),
            "the drill machine-growth does it",
        )
    ),
    "docs/configuration.md": Expected(
        not_run={"kavka overrides list --config server.properties": ROUTINE}
    ),
    "docs/schema-registry.md": Expected(
        exit_codes={"sed s/long/string/ visit.avsc > changed.avsc": 1},
        shows={
            "curl http://127.0.0.1:8081/subjects/orders-value/versions"
            """ -d '{"schema": "\\"string\\""}'""": '["orders-value","visits-value"]',
            "curl -X PUT http://127.0.0.1:8081/mode/payments-value"
            """ -d '{"mode": "IMPORT"}'""": '"version":3,"id":57',
        },
    ),
    "docs/tools.md#console-commands": Expected(
        f"{SECURED}{WITH_TOKEN}",
        by_hand={"kavka capacity show": "grep '^export KAVKA_CONSOLE' docs/tools.md > .exported"},
        shows={"kavka capacity show": "produce_reject"},
    ),
    "docs/containers.md": Expected(
        not_run={
            "podman build --format docker -t kavka .": CONTAINERS,
            "podman run -d --name kavka -p 9092:9092 -v kavka-data:/var/lib/kavka": (
                "tests/containers/test_manual.py runs it"
            ),
            "podman run -d --name kavka --network apps": CONTAINERS,
            "kubectl apply -f examples/kubernetes/zookeeper.yaml": CONTAINERS,
        }
    ),
    "docs/install.md": Expected(
        by_hand={
            "export KAVKA_COMMAND_CONFIG=$PWD/admin.properties": (
                f"sed -i 's/[*][*]*/{PASSWORD}/' admin.properties kcat.conf"
            )
        },
        not_run={
            "python3 -m venv /opt/kavka-1": DOWNLOADS,
            "chown -R kavka /etc/kavka /var/lib/kavka": "there is no such user here",
        },
    ),
    "docs/instances.md": Expected(
        by_hand={"kavka instance restart orders": "seq 30 | kavka produce orders"},
        not_run={
            "kavka instance unit orders > kavka-orders.service": "needs"
            " systemd; tests/instances/test_service.py runs what the file says",
        },
    ),
    "docs/listeners.md": Expected(
        "kavka serve --set listeners=PLAINTEXT://:9092"
        " --set advertised.listeners=PLAINTEXT://kafka.example.org:9092"
    ),
    "docs/listeners.md#change-listeners-without-a-restart": Expected(
        RUNNING,
        shows={
            "curl -X PUT http://127.0.0.1:9999/api/v1/listeners/PLAINTEXT/sources": "has nothing",
        },
    ),
    "docs/reference/listeners.md": Expected(
        RUNNING, shows={"curl http://127.0.0.1:9999/api/v1/listeners": '"good":true'}
    ),
    "docs/reference/monitoring.md": Expected(RUNNING),
    "docs/instances.md#the-managed-profile": Expected(
        shows={
            "curl -X PUT http://127.0.0.1:9999/api/v1/public-access"
            " -H 'Content-Type: application/json'": '"state":"executing"',
            "curl -X PUT http://127.0.0.1:9999/api/v1/listeners/CROSS_VPC/addresses": (
                "PUBLIC_PLAIN://203.0.113.1:9094"
            ),
        },
    ),
    "docs/management.md": Expected(CONSOLE),
    "docs/operations.md": Expected(
        SERVICE,
        by_hand={"kavka check /var/lib/kavka": "systemctl stop kavka"},
        not_run={"kavka capacity show": "the page shows its output for a full volume"},
    ),
    "docs/migration.md": Expected(
        KAFKA,
        until_ctrl_c={"kavka copy --from 127.0.0.1:9192 --to 127.0.0.1:9092 --follow": "Lag: 0"},
        shows={"kavka copy --from 127.0.0.1:9192 --to 127.0.0.1:9092 --verify": "orders "},
        by_hand={
            "kavka copy --from 127.0.0.1:9192 --to 127.0.0.1:9092 --dry-run": "seq 30"
            " | kavka produce --topic orders --bootstrap-server 127.0.0.1:9192",
            # The service has the default port.
            "kavka serve --config kavka.properties": "echo listeners=PLAINTEXT://:9392"
            " >> kavka.properties",
        },
        not_run={
            "CLIENT_JVMFLAGS=-Djava.security.auth.login.config=kafka/config/jaas.conf": (
                "tests/cluster/test_migration_guide.py runs it, with ZooKeeper and Kafka"
            )
        },
    ),
    "docs/share-groups.md": Expected(RUNNING),
    "docs/sizing.md": Expected(
        RUNNING,
        exit_codes={
            "kavka configs alter --entity-type brokers --entity-default"
            " --add-config instance.flavour=100": 1
        },
    ),
    "docs/dev/contributing.md": Expected(
        not_run={
            "bash tests/run": SUITE,
            ".venv/bin/python -m pytest tests/unit/broker/test_server.py": SUITE,
            ".venv/bin/python -m tests.simulator 1 100": LONG,
            ".venv/bin/pip install -e '.[bench]'": BENCHMARK,
        }
    ),
    "docs/dev/test-suite.md": Expected(
        not_run={
            ".venv/bin/python -m tests.drills --zones kill": LONG,
            ".venv/bin/pip install -e '.[test,chromium]'": LONG,
            ".venv/bin/python -m tests.differential 1 2000": LONG,
            ".venv/bin/python -m pytest tests/soak --long -k full": LONG,
            ".venv/bin/python -m pytest tests/year --long -s": LONG,
            ".venv/bin/python -m pytest --long -s tests/rehearsal/test_open_clients.py": LONG,
            ".venv/bin/python -m tests.simulator.interruptions --one-in 50": LONG,
            ".venv/bin/python -m tests.simulator 7": LONG,
            ".venv/bin/python -m tests.simulator.explorer --seconds 300": LONG,
            ".venv/bin/python -m tests.simulator.explorer.hit_rate": LONG,
            ".venv/bin/python -m tests.simulator.blackouts --sample 10": LONG,
            ".venv/bin/python -m tests.models replication FAULTS=2 HEAL": LONG,
            ".venv/bin/python -m tests.drills --list": LONG,
            ".venv/bin/python -m tests.rehearsal --help": LONG,
            'class SmallRecords(Feature, name="small-records"):': "an excerpt",
            "KAVKA_FUZZ_FRAMES=1000000 .venv/bin/python -m pytest tests/fuzz": LONG,
        }
    ),
    "docs/troubleshooting.md": Expected(SERVICE, exit_codes={"kavka doctor --group billing": 1}),
    "examples/README.md": Expected(
        RUNNING,
        shows={
            "python examples/scenarios/orders.py": "mail: processed 20 orders, 39 items",
            "python examples/scenarios/peak.py": "1000 done, 0 are waiting",
            "python examples/scenarios/logs.py": "db-1.log: 100 lines",
        },
    ),
    "docs/listeners.md#tls": Expected(
        TLS,
        by_hand={
            "curl -k -X PUT https://127.0.0.1:9999/api/v1/certificates"
            " -F key_store=@certs/server.keystore.jks": f"{STORE_PASSWORD}\n{START}"
        },
        shows={
            "curl -k -X PUT https://127.0.0.1:9999/api/v1/certificates"
            " -F key_store=@certs/server.keystore.jks": '"state":"executing"'
        },
    ),
    "docs/tools.md": Expected(
        SECURED_RUNNING,
        not_run={
            """echo '{"topics": [{"topic": "orders"}], "version": 1}' > topics.json""": CLUSTER,
            "kavka reassign --execute --reassignment-json-file plan.json"
            " --throttle 50000000 --wait": CLUSTER,
            "kavka reassign verify --reassignment-json-file plan.json --wait": CLUSTER,
            "kavka transactions abort --topic orders --partition 0 --start-offset 120": (
                "nothing hangs there"
            ),
        },
    ),
    "docs/upgrade.md": Expected(
        not_run={
            "/opt/kavka/bin/python3 -m venv /opt/kavka-2": DOWNLOADS,
            "ln -sfn kavka-2 /opt/kavka": "changes /opt",
            'old=$(mktemp encryption.keys.XXXXXX) && cp encryption.keys "$old" &&': (
                "needs a key file in UTF-16"
            ),
            "cd ~/.kavka/instances/orders": "needs an instance of 1.0.0",
        },
    ),
}


def _sections() -> dict[str, list[Block]]:
    """Group the runnable blocks of all pages by the key that governs them."""
    sections: dict[str, list[Block]] = {}
    for page in PAGES:
        if is_generated(page):  # its blocks are signatures
            continue
        name = str(page.relative_to(ROOT))
        starts = {0: name} | {
            line: f"{name}#{anchor}"
            for anchor, line in anchors(page).items()
            if f"{name}#{anchor}" in EXPECTED
        }
        for block in blocks(page, "sh", "python", "diff"):
            start = max(line for line in starts if line < block.line)
            sections.setdefault(starts[start], []).append(block)
    return sections


SECTIONS = _sections()
