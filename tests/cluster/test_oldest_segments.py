"""The remark of ``kavka doctor`` on a replica whose oldest segment was deleted by hand."""

import pytest
from confluent_kafka import Producer, TopicPartition

from tests.cluster.kafka_cluster import running_cluster
from tests.support.broker_process import free_port, wait_for
from tests.support.browser import Browser
from tests.support.cli import kavka
from tests.support.zookeeper import needs_zookeeper

pytestmark = [pytest.mark.cluster, needs_zookeeper]


def test_doctor_remarks_on_it_without_failing(zookeeper, tmp_path):
    with running_cluster(zookeeper, tmp_path, size=2) as cluster:
        producer = Producer({"bootstrap.servers": cluster.bootstrap})
        for topic, replicas in (("t", [1, 2]), ("unreplicated", [2])):
            cluster.create(topic, replica_assignment=[replicas], segment_bytes=str(1 << 20))
        for topic in ("t", "unreplicated") * 2:
            producer.produce(topic, bytes(600_000))
            assert producer.flush(30) == 0
        assert "Oldest segments" not in kavka(cluster[1], "doctor").stdout
        cluster[2].stop()
        for path in cluster[2].data_dir.glob(f"*-0/{0:020}.*"):
            path.unlink()
        cluster[2].settings["management.listener"] = f"127.0.0.1:{free_port()}"
        cluster[2].start()
        wait_for("a healthy cluster", lambda: "checks passed" in kavka(cluster[1], "doctor").stdout)

        done = kavka(cluster[1], "doctor")
        remark = "Oldest segments: Broker 2 lacks the oldest records of t-0 (offsets 0 to 0)\n"
        assert done.returncode == 0 and remark in done.stdout
        assert Browser(cluster[2].console).get("/api/v1/health").json["state"] == "ok"

        admin = cluster.admin()
        for deleted in admin.delete_records([TopicPartition("t", 0, 1)]).values():
            deleted.result(60)
        wait_for("no remark", lambda: "Oldest segments" not in kavka(cluster[1], "doctor").stdout)
