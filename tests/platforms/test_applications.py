"""Kavka installs beside an application, changes none of its packages, and works."""

import sys
from typing import NamedTuple

import pytest

from tests.platforms.environments import INSTALL, TEST_TOOLS, UV, Environment, run
from tests.support.prerequisites import unavailable

pytestmark = pytest.mark.long

FASTAPI = "import fastapi; fastapi.FastAPI().openapi()"
CHECKS = "round_trip or regular or recompression or tls or registry or console"


class Application(NamedTuple):
    locked_on: str  # packages without a pin get their latest release of that day
    packages: str
    program: str
    installer: str = "uv"


# Few compiled packages had a wheel for Python 3.15 before these days.
APPLICATIONS = {
    "fastapi-0.120": Application(
        "2026-10-20", "fastapi==0.120.0 jinja2 pyjwt[crypto] python-multipart uvicorn", FASTAPI
    ),
    "fastapi-0.115-pyopenssl-24.3": Application(
        "2026-11-01",
        "fastapi==0.115.12 jinja2 pyopenssl==24.3.0 python-multipart uvicorn",
        f"{FASTAPI}; import OpenSSL.SSL",
        installer="pip",
    ),
    "django-5.2": Application(
        "2026-11-01",
        "click cramjam django==5.2.18 jsonschema kazoo protobuf psutil pyjwt[crypto] regex",
        "import django.conf; django.conf.settings.configure(); django.setup()",
    ),
}


@pytest.mark.parametrize("name", APPLICATIONS)
def test_installation_beside_an_application(name, wheel, tmp_path):
    if sys.version_info[:2] != (3, 15):
        unavailable("the oldest packages have wheels only for the oldest Python")
    application = APPLICATIONS[name]
    python = tmp_path / "bin/python"

    def uv_pip(*arguments):
        return run(*UV, "pip", *arguments, "--python", python)

    run(*UV, "venv", "--python", sys.executable, tmp_path)
    uv_pip(*INSTALL, "--exclude-newer", application.locked_on, *application.packages.split())
    before = set(uv_pip("freeze").splitlines())
    assert len(before) > 5

    if application.installer == "pip":
        run(sys.executable, "-m", "pip", "--python", python, *INSTALL, f"{wheel}[registry]")
    else:
        uv_pip(*INSTALL, f"{wheel}[registry]")
    assert before - set(uv_pip("freeze").splitlines()) == set()
    uv_pip("check")

    uv_pip(*INSTALL, *TEST_TOOLS)
    environment = Environment([python])
    environment.run("-c", application.program)
    environment.check("-k", CHECKS)
