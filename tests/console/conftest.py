"""Fixtures for brokers that serve a console."""

import os
from collections.abc import Iterator

import pytest

from tests.support import secured
from tests.support.broker_process import BrokerProcess, running_broker
from tests.support.browser import Browser

ANYWHERE = {"management.listener": "127.0.0.1:0"}
if release := os.environ.get("KAVKA_TEST_COMPATIBILITY"):  # see test_compatibility.py
    ANYWHERE["compatibility"] = release


@pytest.fixture(scope="module")
def broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[BrokerProcess]:
    """A broker without authentication or ACLs."""
    with running_broker(tmp_path_factory.mktemp("console") / "data", ANYWHERE) as running:
        yield running


@pytest.fixture
def browser(broker: BrokerProcess) -> Browser:
    return Browser(broker.console)


@pytest.fixture(scope="module")
def closed_broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[BrokerProcess]:
    """A broker with SASL and ACLs, on which alice has no permissions yet."""
    settings = {**secured.settings(["alice"]), **ANYWHERE}
    settings["super.users"] += ";User:ANONYMOUS"  # lets tests set up data without authenticating
    with running_broker(tmp_path_factory.mktemp("closed") / "data", settings) as running:
        yield running


@pytest.fixture
def logged_out(closed_broker: BrokerProcess) -> Browser:
    """A browser for the secured broker that is not logged in."""
    return Browser(closed_broker.console)
