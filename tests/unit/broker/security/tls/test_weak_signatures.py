"""Certificates that are signed with SHA-1 or MD5, which only older versions of OpenSSL refuse."""

import asyncio
import ssl
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from kavka.broker.security.tls.reloader import TlsReloader
from kavka.config.broker import BrokerConfig
from kavka.config.option import ConfigError
from kavka.runtime.clock import SystemClock
from kavka.security.tls.staging import Staging, Upload
from tests.support.prerequisites import needs_programs

pytestmark = needs_programs("openssl")

LOCATION = "listener.name.ssl.ssl.keystore.location"
REMEDY = "signed with SHA-1 or MD5.*reissued with SHA-256"
KEYS = Path("keys.pem")
EC, RSA = "ec -pkeyopt ec_paramgen_curve:P-256", "rsa -quiet"
PSS = "-sigopt rsa_padding_mode:pss"


def openssl(command: str) -> str:
    return subprocess.check_output(["openssl", *command.split()], text=True)


def chain(leaf="-sha256", intermediate="-sha256", root="-sha256", key=EC) -> str:
    """Return a key with its three certificates, each signed with the given options."""
    openssl(f"genpkey -algorithm {key} -out key")
    new = "req -x509 -key key -addext subjectAltName=IP:127.0.0.1"
    openssl(f"{new} -subj /CN=Root {root} -out root")
    openssl(f"{new} -subj /CN=CA {intermediate} -CA root -CAkey key -out ca")
    openssl(f"{new} -subj /CN=Broker {leaf} -CA ca -CAkey key -out leaf")
    return "".join(Path(name).read_text() for name in ("key", "leaf", "ca", "root"))


@pytest.fixture(autouse=True)
def in_tmp_path(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


@pytest.fixture
def lenient_openssl(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make any version of OpenSSL load weak signatures, as recent ones do."""
    set_ciphers = ssl.SSLContext.set_ciphers
    monkeypatch.setattr(
        ssl.SSLContext, "set_ciphers", lambda self, names: set_ciphers(self, f"{names}:@SECLEVEL=0")
    )


class Subject:
    """The TLS context of a starting broker's listener."""

    def __init__(self, runner: asyncio.Runner, keys: str) -> None:
        KEYS.write_text(keys)
        self.run = runner.run
        self.config = BrokerConfig(
            {"listeners": "SSL://127.0.0.1:9093", "ssl.keystore.location": str(KEYS)}
        )
        self.tls = TlsReloader(self.config, runner.get_loop(), SystemClock())
        self.run(self.tls.prepare(self.config))
        self.live = self.tls.settings(self.config.listeners[0])

    def validate(self, settings: dict[str, str]) -> None:
        self.run(self.tls.prepare(self.config.with_dynamic({}, settings), {"SSL"}))

    def override(self, settings: dict[str, str]) -> None:
        self.config.set_dynamic_broker(settings)
        self.run(self.tls.settled())


Start = Callable[[str], Subject]


@pytest.fixture
def start(monkeypatch: pytest.MonkeyPatch, lenient_openssl: None) -> Iterator[Start]:
    monkeypatch.setattr(TlsReloader, "_start_polling", lambda _: None)  # the tests poll
    with asyncio.Runner() as runner:
        yield lambda keys: Subject(runner, keys)


def dry_run(keys: str) -> None:
    Staging(".").stage(Upload(keys.encode()), (), validate_only=True)


def test_this_machines_openssl_gives_the_same_remedy() -> None:
    with pytest.raises(ConfigError, match=REMEDY):
        dry_run(chain("-sha1"))


@pytest.mark.parametrize(
    ("options", "name"),
    [
        ({"leaf": "-sha1"}, "Broker"),
        ({"leaf": "-sha1", "key": RSA}, "Broker"),
        ({"leaf": "-md5", "key": RSA}, "Broker"),
        ({"leaf": f"-sha1 {PSS}", "key": RSA}, "Broker"),
        ({"intermediate": "-sha1"}, "CA"),
    ],
)
def test_an_upload_is_refused(lenient_openssl: None, options: dict[str, str], name: str) -> None:
    with pytest.raises(ConfigError, match=f"'CN={name}' is {REMEDY}"):
        dry_run(chain(**options))


def test_an_upload_may_repeat_the_certificate_in_use(start: Start) -> None:
    """An upload cannot change the trust store without a key store."""
    in_use = start(weak := chain("-sha1")).live.loaded.chains
    staging = Staging(".")
    staging.stage(Upload(weak.encode(), trust_store=Path("root").read_bytes()), (), served=[in_use])
    with pytest.raises(ConfigError, match=REMEDY):  # it would be new to the second listener
        staging.stage(Upload(weak.encode()), (), served=[in_use, ()])


@pytest.mark.parametrize("options", [{"root": "-sha1"}, {"leaf": f"-sha256 {PSS}", "key": RSA}])
def test_a_self_signed_root_and_a_strong_hash_pass(
    start: Start, options: dict[str, str], caplog: pytest.LogCaptureFixture
) -> None:
    dry_run(keys := chain(**options))
    start(keys)
    assert "SHA-1" not in caplog.text


@pytest.mark.parametrize("way", ["file", "setting"])
def test_a_running_broker_keeps_its_certificate(start: Start, way: str) -> None:
    subject = start(chain())
    subject.tls.is_serving = True
    before = subject.live.loaded.chains
    KEYS.write_text(chain("-sha1"))
    if way == "setting":
        with pytest.raises(ConfigError, match=REMEDY):
            subject.validate({LOCATION: str(KEYS)})
        subject.override({LOCATION: str(KEYS)})  # as if the file had changed after the validation
    for _ in range(2):
        subject.run(subject.tls.poll())
    assert subject.live.loaded.chains == before
    assert "SHA-1" in subject.tls.problems()[0]


@pytest.mark.parametrize("way", ["file", "setting"])
def test_a_starting_broker_warns_and_stays_configurable(
    start: Start, way: str, caplog: pytest.LogCaptureFixture
) -> None:
    weak = chain("-sha1")
    subject = start(weak if way == "file" else chain())
    stored = {}
    if way == "setting":
        Path("stored.pem").write_text(weak)
        subject.override(stored := {LOCATION: "stored.pem"})
    assert "although the certificate 'CN=Broker' is signed with SHA-1" in caplog.text
    subject.tls.is_serving = True
    changed = stored | {"listener.name.ssl.ssl.truststore.location": "root"}
    subject.validate(changed)
    subject.override(changed)
    assert subject.live.loaded.trusted and not subject.tls.problems()
