"""The settings that ``brokers.per.machine`` derives."""

import pytest

from kavka.broker.embed import EmbeddedBroker
from kavka.config import siblings
from kavka.config.broker import BrokerConfig
from kavka.config.option import ConfigError

CLUSTER = {"zookeeper.connect": "zk:2181", "broker.id": "7"}


def derive(settings, count=3, first_id=7):
    return siblings.derive(BrokerConfig(CLUSTER | settings), first_id, count)


def addresses(endpoints):
    return ",".join(map(str, endpoints))


def test_the_first_broker_keeps_its_settings_and_the_others_add_the_step():
    settings = {
        "listeners": "PLAINTEXT://:9092,SSL://[::1]:9093",
        "advertised.listeners": "PLAINTEXT://a:19092,SSL://b:443",
        "log.dirs": "/one,/two",
        "schema.registry.listener": ":8081",
        "ssl.keystore.location": "/keys",
    }
    first, _, third = derive(settings)
    assert first.static == CLUSTER | settings | {"brokers.per.machine": "3"}
    assert siblings.broker_ids(first, 7) == [7, 107, 207]
    assert third.broker_id == 207
    assert addresses(third.listeners) == "PLAINTEXT://:9292,SSL://[::1]:9293"
    assert addresses(third.advertised_listeners) == "PLAINTEXT://a:19292,SSL://b:643"
    assert third.log_dirs == ["/one/.brokers/207", "/two/.brokers/207"]
    assert third.get_str("management.listener") == third.get_str("schema.registry.listener") == ""
    assert third.get_str("ssl.keystore.location") == "/keys"


@pytest.mark.parametrize(
    ("settings", "advertised"),
    [
        ({}, "PLAINTEXT://127.0.0.1:9192"),
        ({"port": "0"}, "PLAINTEXT://127.0.0.1:0"),
        ({"advertised.host.name": "a", "advertised.port": "80"}, "PLAINTEXT://a:180"),
        ({"brokers.per.machine.step": "1"}, "PLAINTEXT://127.0.0.1:9093"),
        (
            {"profile": "managed", "host.name": "h"},
            "REPLICATION://h:9191,INTERNAL_PLAIN://h:9192,CROSS_VPC://h:9111",
        ),
    ],
)
def test_every_way_to_set_an_address_is_followed(settings, advertised):
    assert addresses(derive(settings)[1].advertised_listeners) == advertised


def test_a_generated_id_can_be_the_first():
    assert derive({"broker.id": "-1"}, first_id=1001)[1].broker_id == 1101


@pytest.mark.parametrize(
    ("settings", "cause"),
    [
        ({"listeners": "PLAINTEXT://:9092,SSL://:9192"}, "107 and listener SSL of broker 7.* 9192"),
        ({"port": "9799"}, "207 and management.listener of broker 7.* 9999"),
        (
            {
                "listeners": "PLAINTEXT://:9092,SSL://:9093",
                "advertised.listeners": "PLAINTEXT://a:80,SSL://a:180",
            },
            "advertised port 180",
        ),
        ({"port": "65400"}, "Broker 207: Port 65600"),
    ],
)
def test_a_clash_of_ports_is_refused(settings, cause):
    with pytest.raises(ConfigError, match=cause):
        derive(settings)


@pytest.mark.parametrize("count", ["2", "auto"])
def test_it_needs_zookeeper_and_kavka_serve(count):
    with pytest.raises(ConfigError, match="needs ZooKeeper"):
        BrokerConfig({"brokers.per.machine": count})
    with pytest.raises(ConfigError, match="needs kavka serve"):
        EmbeddedBroker(CLUSTER | {"brokers.per.machine": count}).start()


@pytest.mark.parametrize("count", ["0", "33", "-1", "many", ""])
def test_an_invalid_count_is_refused(count):
    with pytest.raises(ConfigError, match="from 1 to 32, or auto"):
        BrokerConfig(CLUSTER | {"brokers.per.machine": count})


def test_auto_leaves_a_quarter_of_the_cores():
    assert [*map(siblings.automatic_count, (0.5, 2, 4, 8, 128))] == [1, 1, 3, 6, 32]
    assert [siblings.automatic_count(8, mib << 20) for mib in (256, 2048, 65536)] == [1, 4, 6]
