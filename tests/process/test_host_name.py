"""The name that a listener with an empty host advertises."""

import os
import socket
import ssl
import struct
from datetime import UTC, datetime

import pytest
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from kavka.security.tls.generate import CertificateGenerator, CertificateSubject
from tests.process.lifecycle import launched, serve_command, unshare
from tests.support.broker_process import free_port, wait_for
from tests.support.browser import Browser

SHORT, FULL = "kafka-0", "kafka-0.kafka.example"


def in_pod(folder, settings, hosts=f"127.0.0.1 localhost\n127.0.0.7 {FULL} {SHORT}\n", patch=""):
    (folder / "hosts").write_text(hosts)
    script = 'mount --bind hosts /etc/hosts && exec "$@"'
    command = serve_command(settings, f"import socket; socket.sethostname({SHORT!r})\n{patch}")
    return launched(folder, [*unshare("--mount", "--uts"), "sh", "-c", script, "sh", *command])


def write_key_store(path, common_name, *hosts):
    generator = CertificateGenerator(datetime.now(UTC), 365, os.urandom)
    authority = generator.authority(SHORT, elliptic=True)  # the CA's name must not count
    issued = generator.issue(authority, CertificateSubject(common_name, hosts), elliptic=True)
    key = issued.key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    chain = (each.certificate.public_bytes(Encoding.PEM) for each in (issued, authority))
    path.write_bytes(key + b"".join(chain))
    return str(path)


def advertised_hosts(broker):
    listeners = broker.await_output("is ready").partition("advertised=")[2].split()[0]
    return dict(each.rpartition(":")[0].split("://") for each in listeners.split(","))


def test_the_full_name_is_advertised_and_the_console_accepts_it(tmp_path):
    address = f"127.0.0.1:{free_port()}"
    with in_pod(tmp_path, {"listeners": "PLAINTEXT://:0", "management.listener": address}) as pod:
        assert advertised_hosts(pod) == {"PLAINTEXT": FULL}
        for host, status in ((FULL, 200), (SHORT, 200), ("kafka-0.other.example", 421)):
            assert Browser(f"http://{address}").get("/livez", host=host).status == status


def test_a_certificate_for_only_the_short_name_keeps_it(tmp_path):
    cases = {
        "SHORT": (("broker", SHORT.upper(), "localhost"), SHORT),
        "COMMON": ((SHORT, "127.0.0.1"), SHORT),
        "BOTH": (("broker", SHORT, FULL), FULL),
        "WILDCARD": (("broker", SHORT, "*.kafka.example"), FULL),
        "NEITHER": ((SHORT, "localhost"), FULL),
    }
    settings = {
        "listeners": ",".join(f"{name}://:0" for name in cases),
        "listener.security.protocol.map": ",".join(f"{name}:SSL" for name in cases),
        "inter.broker.listener.name": "BOTH",
    }
    for name, (subject, _) in cases.items():
        store = write_key_store(tmp_path / f"{name}.pem", *subject)
        settings[f"listener.name.{name.lower()}.ssl.keystore.location"] = store
    with in_pod(tmp_path, settings) as pod:
        assert advertised_hosts(pod) == {name: host for name, (_, host) in cases.items()}


@pytest.mark.parametrize("name", ["localhost.example", f"{SHORT}.localdomain", f"{SHORT}."])
def test_a_name_that_only_this_machine_knows_is_not_advertised(tmp_path, name):
    hosts = f"127.0.0.1 localhost\n127.0.1.1 {name} {SHORT}\n"
    with in_pod(tmp_path, {"listeners": "PLAINTEXT://:0"}, hosts) as pod:
        assert advertised_hosts(pod) == {"PLAINTEXT": SHORT}


@pytest.mark.long
def test_a_lookup_that_hangs_blocks_neither_start_nor_exit(tmp_path):
    patch = "socket.getfqdn = held(socket.getfqdn)"
    with in_pod(tmp_path, {"listeners": "PLAINTEXT://:0"}, patch=patch) as pod:
        assert advertised_hosts(pod) == {"PLAINTEXT": SHORT}
        pod.process.terminate()
        assert pod.process.wait(60) == 0
        assert "Timed out looking up the full host name" in pod.output()


@pytest.mark.long
def test_the_name_follows_a_renewed_certificate(tmp_path):
    port, store = free_port(), tmp_path / "store.pem"
    settings = {
        "listeners": f"PLAINTEXT://127.0.0.1:0,SSL://:{port}",
        "ssl.keystore.location": write_key_store(store, "broker", SHORT, FULL),
    }

    def host():
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        # A real client would look up the name, which exists only in the pod.
        with context.wrap_socket(socket.create_connection(("127.0.0.1", port), 60)) as sock:
            sock.sendall(struct.pack(">ihhihi", 14, 3, 1, 0, 0, 0))  # Metadata v1, no topics
            with sock.makefile("rb") as response:
                (length,) = struct.unpack(">16xh", response.read(18))
                return response.read(length).decode()

    with in_pod(tmp_path, settings) as pod:
        pod.await_output("is ready")
        assert host() == FULL
        write_key_store(store, "broker", SHORT)
        wait_for("the short name", lambda: host() == SHORT)
