"""Procedures that rotate keys, passwords and certificates."""

import base64
import shutil
import subprocess
import time

from kavka.storage.encryption.batches import key_id_of
from kavka.storage.encryption.keys import Key
from tests.rehearsal.features import other_certificates
from tests.rehearsal.site import Site, eventually
from tests.rehearsal.step import by_hand, has, replicated, step

_RELOAD_SECONDS = 10  # "Brokers load replaced files within about six seconds"


def _assert_key_in_use(site: Site, key: Key) -> None:
    """Assert that every replica of the busy topic encrypts its latest segment with ``key``."""
    replicas = [path for disk in site.log_dirs for path in disk.rglob("orders-[0-9]")]
    assert replicas, "no disk has the topic orders"
    for replica in replicas:
        latest = max(replica.glob("*.log"))
        assert key_id_of(latest.read_bytes()) == key.id, f"{latest} does not use the new key"


@step("encryption.md#rotate-the-key", has("encryption"))
def rotate_key(site, load):
    encryption = site.features["encryption"]
    encryption.add_key()
    location = {"log.encryption.key.location": encryption.key_file(site)}
    for broker in site.brokers:
        site.alter(f"--broker {broker.id}", location)
    new_key = Key(base64.b64decode(encryption.keys[-1]))
    eventually(lambda: _assert_key_in_use(site, new_key))


@step("encryption.md#re-encrypt-existing-records", by_hand, has("encryption"))
def retire_key(site, load):
    rotate_key(site, load)
    encryption = site.features["encryption"]
    if site.is_interruption_due:  # the kill comes here, as kavka encrypt needs a clean shutdown
        site.restart()
    for machine in site.rolling():
        for disk in machine.disks:
            site.resumable(f"encrypt --encryption-keys {encryption.key_file(site)} {disk}")
    del encryption.keys[:-1]
    site.restart()


@step("security.md#more-users", has("security"))
def rotate_user_password(site, load):
    with load.stopped():
        site.features["security"].revoked.append(("app", site.passwords["app"]))
        site.passwords["app"] = site.new_password()
        site.kavka(f"users set app {site.password_option('app')}")


@step(
    "cluster-maintenance.md#change-the-inter-broker-password", by_hand, replicated, has("security")
)
def rotate_broker_password(site, load):
    old = site.broker_user
    new = f"broker{len(site.super_users)}"
    config = f"--config {site.machines[0].config}"
    site.passwords[new] = site.new_password()
    site.local(f"users set {new} {config} {site.password_option(new)}")
    site.super_users.append(new)
    site.restart()
    site.broker_user = new
    site.restart()
    site.local(f"users delete {old} {config}")
    site.features["security"].revoked.append((old, site.passwords.pop(old)))


@step("listeners.md#replace-certificates-without-a-restart", by_hand, has("security"))
def rotate_ca(site, load):
    """Trust both CAs, replace the key stores, and remove the old CA: in files and in uploads."""
    new = site.directory / f"certs-{site.random.randrange(10**6)}"
    site.generate_certificates(new)
    uploaded = site.features.get("replaced-certificate")
    trust_store = site.certs / "server.truststore.jks"

    with load.stopped():
        site.trusted.write_text(site.trusted.read_text() + (new / "ca.crt").read_text())
    line = f"keytool -importcert -noprompt -alias {new.name} -file {new}/ca.crt"
    line += f" -keystore {trust_store} -storepass:file {site.store_password}"
    subprocess.run(line.split(), check=True, capture_output=True)
    if uploaded:
        uploaded.upload(site, trust_store=trust_store)
    else:
        time.sleep(_RELOAD_SECONDS)  # a trust store in use cannot be seen from the outside

    shutil.copy(new / "server.keystore.jks", site.certs)
    if uploaded:
        uploaded.upload(site, new)

    def assert_replaced():
        wrong = other_certificates(site, new)
        assert not wrong, wrong

    eventually(assert_replaced)

    with_paths = shutil.ignore_patterns("*.properties")
    shutil.copytree(new, site.certs, ignore=with_paths, dirs_exist_ok=True)
    if uploaded:
        uploaded.upload(site, trust_store=trust_store)
    with load.stopped():
        shutil.copy(new / "ca.crt", site.trusted)
