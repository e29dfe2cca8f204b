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


APPLICATIONS = {
    "fastapi-0.110": Application(
        "2024-03-01", "fastapi==0.110.0 jinja2 pyjwt[crypto] python-multipart uvicorn", FASTAPI
    ),
    "fastapi-0.115-pyopenssl-24.3": Application(
        "2024-12-15",
        "fastapi==0.115.6 jinja2 pyopenssl==24.3.0 python-multipart uvicorn",
        f"{FASTAPI}; import OpenSSL.SSL",
        installer="pip",
    ),
    "django-4.2": Application(
        "2024-03-01",
        "click cramjam django==4.2.10 jsonschema kazoo protobuf psutil pyjwt[crypto] regex",
        "import django.conf; django.conf.settings.configure(); django.setup()",
    ),
    # Their Starlette would warn when it imports a recent python-multipart, and the checks fail on
    # any warning.
    "pydantic-1": Application(
        "2024-03-01", "fastapi==0.99.1 pydantic==1.10.12 python-multipart uvicorn", FASTAPI
    ),
    "pydantic-2.4": Application(
        "2024-03-01", "fastapi==0.104.1 pydantic==2.4.2 python-multipart uvicorn", FASTAPI
    ),
    # What the constraints file of Airflow 3.0 says about the packages that Kavka uses.
    "airflow-3.0": Application(
        "2025-05-30",
        """
        anyio==4.9.0 attrs==25.3.0 cffi==1.17.1 click==8.2.1 cryptography==42.0.8 fastapi==0.115.12
        h11==0.16.0 jinja2==3.1.6 jsonschema==4.24.0 jsonschema-specifications==2025.4.1
        markupsafe==3.0.2 msgspec==0.19.0 protobuf==4.25.8 psutil==7.0.0 pydantic==2.11.5
        pyjwt==2.10.1 python-multipart==0.0.20 referencing==0.36.2 regex==2024.11.6
        starlette==0.46.2 uvicorn==0.34.2 uvloop==0.21.0 zstandard==0.23.0
        """,
        FASTAPI,
    ),
}


@pytest.mark.parametrize("name", APPLICATIONS)
def test_installation_beside_an_application(name, wheel, tmp_path):
    if sys.version_info[:2] != (3, 11):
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
