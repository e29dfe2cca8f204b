"""The image with the files, secrets and volumes of Kafka's images, also after an upgrade."""

import shutil

import pytest
from confluent_kafka import KafkaException
from confluent_kafka.admin import AdminClient, ConfigResource, NewTopic

from tests.containers import clients
from tests.containers.podman import CHECKOUT, IMAGE, build, podman, run, start
from tests.drills.network import CLIENTS
from tests.support.broker_process import wait_for
from tests.support.releases import PREVIOUS_RELEASE

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("engine")]

CLIENT = {"bootstrap.servers": "localhost:9092"}
SERVER = "--bootstrap-server localhost:9092"
AUTHORIZER = "authorizer.class.name=kafka.security.authorizer.AclAuthorizer"
BASE_FILE = "/opt/kafka/config/server.properties"


@pytest.fixture(scope="module")
def earlier_image(running_engine, tmp_path_factory):
    context = tmp_path_factory.mktemp("release")
    unpack = f"git archive {PREVIOUS_RELEASE} | tar -x -C {context}"
    run("bash", "-o", "pipefail", "-c", unpack, cwd=CHECKOUT)
    shutil.copy(CHECKOUT / "image-requirements.txt", context)  # the engine has only these wheels
    build("localhost/kavka:earlier", context)
    return "localhost/kavka:earlier"


@pytest.fixture
def file(tmp_path):
    tmp_path.chmod(0o755)
    return tmp_path / "server.properties"


@pytest.fixture
def wurstmeister(zookeeper):
    """The options of a container that replaces wurstmeister's."""
    return [
        f"--env=KAFKA_ZOOKEEPER_CONNECT={zookeeper.chroot().replace('127.0.0.1', CLIENTS)}",
        "--env=KAFKA_ADVERTISED_HOST_NAME=localhost",
    ]


def shell(line, **options):
    return podman("exec", "-i", "kavka", "bash", "-ec", line, **options)


def replace(*options, **how):
    """Replace the container as Compose does, which hands on its anonymous volume."""
    mounts = podman(
        "inspect", "--format={{range .Mounts}}{{.Name}}:{{.Destination}} {{end}}", "kavka"
    )
    has_own = any(":/var/lib/kavka" in each for each in options)
    kept = [f"--volume={each}" for each in mounts.split() if each.endswith(":/var/lib/kavka")]
    podman("stop", "kavka")
    podman("rm", "kavka")
    start(*options, *([] if has_own else kept), **how)


def retention():
    admin = AdminClient(CLIENT)
    (future,) = admin.describe_configs([ConfigResource("topic", clients.TOPIC)]).values()
    return future.result(60)["retention.ms"].value


@pytest.mark.parametrize(
    ("volume", "place"),
    [
        ("data:/unused", "file"),  # the data is in the anonymous volume
        ("data:/unused", "appended"),
        ("data:/var/lib/kavka", "directory"),
        ("{host}:/var/lib/kavka:U", "file"),
        ("data:/var/lib/kafka/data", "appended"),
        ("data:/var/lib/kafka", "confluent-file"),
        ("data:/bitnami", "file"),
        ("data:/bitnami/kafka", "directory"),
        ("data:/bitnami/kafka/data", "appended"),
        ("data:/tmp/kraft-combined-logs", "file"),
        ("data:/tmp/kafka-logs", "directory"),
        ("data:/kafka", "file"),
        ("data:/kafka", "appended"),
    ],
)
def test_an_upgrade_that_adds_a_file_keeps_the_records(
    earlier_image, wurstmeister, file, volume, place
):
    lines = (
        "log.retention.hours=-1",
        "log.dirs=/elsewhere",
        "broker.id=7",
        "zookeeper.connect=localhost:2181",
    )
    file.write_text("\n".join(lines))
    (host := file.with_name("data")).mkdir()
    source = {
        "file": f"{file}:{BASE_FILE}",
        "directory": f"{file.parent}:/opt/kafka/config",
        "confluent-file": f"{file}:/etc/kafka/kafka.properties",
        "appended": f"{file}:/lines",
    }[place]
    options = [f"--volume={each}" for each in (volume.format(host=host), "other:/elsewhere")]
    options += wurstmeister if volume == "data:/kafka" else ()
    append = "cat /lines >>/etc/kafka/kafka.properties; exec /etc/confluent/docker/launch"
    command = ["bash", "-ec", append] if place == "appended" else []

    start(*options, image=earlier_image)
    clients.create_topic(CLIENT)
    clients.produce(CLIENT, b"first", b"second")
    assert clients.consume_one(CLIENT) == b"first"
    assert retention() != "-1"

    replace(*options, f"--volume={source}:ro", command=command)
    assert clients.consume_one(CLIENT) == b"second"
    assert retention() == "-1"
    log = podman("logs", "kavka")
    assert "Reading the settings in /" in log and "not in /elsewhere" in log


@pytest.mark.parametrize("directory", ["/mnt/shared/config", "/bitnami/kafka/config"])
def test_an_upgrade_keeps_the_directory_of_a_file_that_was_read(earlier_image, file, directory):
    file.write_text("log.dirs=/tmp/kafka-logs/mine")
    options = (f"--volume={file.parent}:{directory}:ro", "--volume=data:/tmp/kafka-logs")
    start(*options, image=earlier_image)
    clients.produce(CLIENT, b"first")
    replace(*options)
    assert clients.consume_one(CLIENT) == b"first"
    assert f"Reading the settings in {directory}/server.properties" in podman("logs", "kavka")


def test_a_mounted_authorizer_bars_clients_and_a_later_mistake_does_not_admit_them(file):
    options = (f"--volume={file}:{BASE_FILE}:ro", "--volume=data:/var/lib/kavka")
    file.write_text(AUTHORIZER)
    start(*options)
    admin = AdminClient(CLIENT)
    with pytest.raises(KafkaException, match="AUTHORIZATION_FAILED"):
        admin.create_topics([NewTopic("a", 1)])["a"].result(60)
    podman("stop", "kavka")
    file.write_text(f"{AUTHORIZER}s")
    done = run("podman", "run", "--rm", *options, IMAGE, check=False, timeout=120)
    assert done.returncode == 1 and f"{BASE_FILE}, line 1" in done.stdout


def test_several_brokers_in_a_container_record_the_settings_that_apply(wurstmeister, file):
    file.write_text("log.retention.hours=-1\nbroker.id=1")
    several = ("--env=KAVKA_CFG_BROKERS_PER_MACHINE=2", "--env=KAVKA_CFG_BROKER_ID=1")
    start(*wurstmeister, *several, f"--volume={file}:{BASE_FILE}:ro")
    assert shell("cat /var/lib/kavka/.kavka_settings") == "broker.id="


def test_wurstmeisters_directory_is_served_or_named(wurstmeister):
    options = (*wurstmeister, "--volume=data:/kafka")
    start(*options, "--env=KAFKA_LOG_DIRS=/kafka/kafka-logs-one")  # stands in for that image
    clients.produce(CLIENT, b"first")
    replace(*options, "--hostname=one")
    assert clients.consume_one(CLIENT) == b"first"
    replace(*options, "--hostname=two")
    assert "does NOT serve the records in /kafka/kafka-logs-one" in podman("logs", "kavka")


def test_bitnamis_secrets_and_client_files(file, secrets):
    file.write_text("carol-secret\n")
    file.with_name("store").write_bytes((secrets / "password").read_bytes())
    certs = "/bitnami/kafka/config/certs"
    start(
        f"--volume={file.parent}:/run/mine:ro",
        f"--volume={secrets}/broker.jks:{certs}/kafka.keystore.jks:ro",
        f"--volume={secrets}/trusted.jks:/trusted.jks:ro",
        "--env=KAFKA_TLS_TRUSTSTORE_FILE=/trusted.jks",
        "--env=KAFKA_CERTIFICATE_PASSWORD_FILE=/run/mine/store",
        "--env=KAFKA_CFG_LISTENERS=CLIENT://:9092",
        "--env=KAFKA_CFG_ADVERTISED_LISTENERS=CLIENT://localhost:9092",
        "--env=KAFKA_CFG_LISTENER_SECURITY_PROTOCOL_MAP=CLIENT:SASL_SSL",
        "--env=KAFKA_CLIENT_USERS=carol",
        f"--env=KAFKA_CLIENT_PASSWORDS_FILE=/run/mine/{file.name}",
    )
    config = "/opt/bitnami/kafka/config"
    where = f"{SERVER} --topic {clients.TOPIC}"
    shell(
        f"echo a | kafka-console-producer.sh {where} --producer.config {config}/producer.properties"
    )
    read = f"--from-beginning --max-messages 1 --consumer.config {config}/consumer.properties"
    assert "a" in shell(f"kafka-console-consumer.sh {where} {read}").splitlines()
    login = {**clients.sasl("SASL_SSL", "PLAIN"), "ssl.ca.location": str(secrets / "ca.pem")}
    assert clients.consume_one({**CLIENT, **login}) == b"a"


def test_a_start_script_can_be_written_as_by_rusts_testcontainers_module():
    script = "/opt/kafka/testcontainers_start.sh"
    wait = f"while [ ! -f {script} ]; do sleep 0.1; done; chmod 755 {script} && {script}"
    podman("run", "--detach", "--name=kavka", "--entrypoint=bash", IMAGE, "-c", wait)
    assert shell("stat -c %a /opt/kafka") == "1777"
    shell(f"echo /etc/kafka/docker/run >{script}.new; mv {script}.new {script}")
    wait_for("the broker", lambda: "Kafka Server started" in podman("logs", "kavka"))


def test_start_up_and_clean_up_commands(wurstmeister):
    start(
        *wurstmeister,
        f"--env=KAFKA_AUTHORIZER_CLASS_NAME={AUTHORIZER.partition('=')[2]}",
        "--env=KAFKA_SUPER_USERS=User:ANONYMOUS",
        "--env=KAFKA_SASL_MECHANISM_INTER_BROKER_PROTOCOL=PLAINTEXT",
        "--env=KAFKA_SASL_ENABLED_MECHANISMS=GSSAPI",
    )
    acls = "kafka-acls --authorizer-properties zookeeper.connect=$KAFKA_ZOOKEEPER_CONNECT"
    shell(f"{acls} --add --allow-principal User:carol --operation Read --topic a")
    assert "User:carol" in shell(f"{acls} --list")
    clients.produce(CLIENT, b"first")
    assert clients.consume_one(CLIENT) == b"first"
    topics = f"$KAFKA_HOME/bin/kafka-topics.sh {SERVER}"
    output = shell(f"{topics} --delete --force --topic '.*'")
    assert "Ignoring --force" in output and "Skipping the internal topics __consumer_" in output
    wait_for("the deletion", lambda: shell(f"{topics} --list") == "__consumer_offsets")


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (
            "-e KAFKA_LISTENERS=SASL_PLAINTEXT://:1 -e KAFKA_SASL_ENABLED_MECHANISMS=GSSAPI {}",
            "remove GSSAPI",
        ),
        ("{} kafka-storage format -t a -c a -I 1@a:1:x,2@b:1:y", "cannot join a KRaft quorum"),
    ],
)
def test_what_cannot_work_is_still_refused(arguments, message):
    done = run("podman", "run", "--rm", *arguments.format(IMAGE).split(), check=False, timeout=120)
    assert done.returncode == 1 and message in done.stdout
