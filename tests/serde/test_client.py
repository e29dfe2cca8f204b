"""The registry client's cache, limits and transport, against small servers of the tests."""

import asyncio
import json
import ssl
from itertools import count
from types import SimpleNamespace

import pytest
import uvloop
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    pkcs12,
)

from kavka.client.registry import cache, client, codec, transport
from kavka.client.registry.client import RegistryClient
from kavka.client.registry.codec import FAILED_LOOKUPS_MAX, SchemaCodec
from kavka.client.registry.errors import RegistryFailure, Unavailable
from kavka.client.registry.schema_text import guess_type
from kavka.client.registry.transport import URL, HttpTransport
from kavka.config.option import ConfigError
from tests.support.broker_process import free_port
from tests.support.cli import run
from tests.support.tls_broker import values

INT = 200, {"schema": '"int"'}


class FakeRegistry:
    def __init__(self, status, body, shared_cache=None):
        self.response = status, json.dumps(body).encode()
        self.requests = 0
        self.codec = SchemaCodec(RegistryClient(self), shared_cache)

    async def __call__(self, method, target, body):
        self.requests += 1
        return self.response

    def decode(self, *ids):
        """Return the value or the error message for a record with each schema id."""

        async def one(id):
            try:
                data = b"\0" + id.to_bytes(4) + b"\x02"
                return (await self.codec.decode(id, "topic", "value", data, ())).value
            except RegistryFailure as error:
                return str(error)

        async def each():
            return [await one(id) for id in ids]

        return asyncio.run(each())


def test_the_cache_drops_the_least_recently_used_schema(monkeypatch):
    monkeypatch.setattr(cache, "ENTRIES_MAX", 2)
    registry = FakeRegistry(*INT)
    assert registry.decode(1, 2, 1, 3, 1) == [1] * 5
    assert registry.requests == 3
    registry.decode(2)
    assert registry.requests == 4


def test_an_outage_costs_one_request_until_it_expires(monkeypatch):
    clock = SimpleNamespace(monotonic=lambda: 0)
    monkeypatch.setattr(cache, "time", clock)
    registry = FakeRegistry(503, {"message": "starting"})
    assert all("starting" in each for each in registry.decode(1, 2, 3))
    assert registry.requests == 1
    clock.monotonic = lambda: cache.FAILURE_SECONDS
    registry.response = FakeRegistry(*INT).response
    assert registry.decode(2) == [1]


def test_lookups_of_unknown_ids_are_limited():
    registry = FakeRegistry(404, {"message": "not found"})
    assert "Too many records" in registry.decode(*range(1, 1000))[-1]
    assert registry.requests == FAILED_LOOKUPS_MAX


def test_a_server_gives_up_on_a_schema_whose_records_are_slow(monkeypatch):
    clock = SimpleNamespace(thread_time=count(step=2).__next__, monotonic=lambda: 0)
    monkeypatch.setattr(codec, "time", clock)
    monkeypatch.setattr(codec, "_INLINE_BYTES", 0)
    registry = FakeRegistry(*INT, cache.SchemaCache())
    slow = "Records with schema 1 take too long to decode"
    assert registry.decode(1, 1, 1, 1, 2) == [1, 1, 1, slow, 1]


def test_circular_references_are_refused():
    references = [{"name": "a", "subject": "a", "version": 1}]
    registry = FakeRegistry(200, {"schema": '"int"', "references": references})
    assert "circular" in registry.decode(1)[0]


def list_subjects(response, url="http://127.0.0.1:{port}", tls=None, **properties):
    """Call a server that sends ``response``, or nothing for None. Return the result and request."""
    requests = []

    async def serve(reader, writer):
        requests.append((await reader.readuntil(b"\r\n\r\n")).decode())
        if response is None:
            await reader.read()
        writer.write(response or b"")
        writer.close()

    async def call():
        async with await asyncio.start_server(serve, "127.0.0.1", free_port(), ssl=tls) as server:
            given = {name.replace("_", "."): value for name, value in properties.items()}
            given[URL] = url.format(port=server.sockets[0].getsockname()[1])
            return await RegistryClient(HttpTransport(given)).subjects()

    return uvloop.run(call()), requests[0]  # the console's event loop


CHUNKED = b'HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\n["a"]\r\n0\r\n\r\n'


def test_failover_with_a_path_and_credentials_in_the_url():
    urls = f"http://127.0.0.1:{free_port()}, http://u:p%40@127.0.0.1:{{port}}/contexts/.a/"
    subjects, request = list_subjects(CHUNKED, urls)
    assert subjects == ["a"]
    assert request.startswith("GET /contexts/.a/subjects HTTP/1.1")
    assert "Authorization: Basic dTpwQA==" in request


@pytest.mark.parametrize(
    ("response", "reason"),
    [
        (b"", "not valid HTTP"),
        (b"HTTP/1.1 200 OK\r\n\r\n<html>", "Unexpected response"),
        (b"HTTP/1.1 302 Found\r\nLocation: /login\r\n\r\n", "status 302"),
        (b"HTTP/1.1 200 OK\r\n\r\n" + b" " * 101, "too large"),
    ],
)
def test_bad_responses(response, reason, monkeypatch):
    monkeypatch.setattr(transport, "RESPONSE_BYTES_MAX", 100)
    with pytest.raises(Unavailable, match=reason):
        list_subjects(response)


def test_a_silent_server_times_out(monkeypatch):
    monkeypatch.setattr(client, "_READ_SECONDS", 0.05)
    with pytest.raises(Unavailable, match="did not respond in time"):
        list_subjects(None)


def test_tls_verifies_the_certificate(tmp_path):
    assert run("certs", "generate", "--dir", str(tmp_path)).returncode == 0
    password = values(tmp_path / "server.tls.properties")["ssl.keystore.password"].encode()
    store = (tmp_path / "server.keystore.p12").read_bytes()
    key, certificate, _ = pkcs12.load_key_and_certificates(store, password)
    pem = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    (tmp_path / "server.pem").write_bytes(pem + certificate.public_bytes(Encoding.PEM))
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(tmp_path / "server.pem")
    url = "https://127.0.0.1:{port}"
    with pytest.raises(Unavailable, match="certificate verify failed"):
        list_subjects(CHUNKED, url, tls)
    trust = {"schema_registry_ssl_truststore_location": str(tmp_path / "ca.crt")}
    assert list_subjects(CHUNKED, url, tls, **trust)[0] == ["a"]


@pytest.mark.parametrize(
    "url", ["localhost:8081", "file:///x", "http://u:hidden@host:x", "http://"]
)
def test_invalid_urls(url):
    with pytest.raises(ConfigError, match="Invalid schema registry URL") as raised:
        HttpTransport({URL: url})
    assert "hidden" not in raised.value.message


@pytest.mark.parametrize(
    ("text", "type"),
    [
        ('// a comment\nsyntax = "proto3";', "PROTOBUF"),
        ('["null", "int"]', "AVRO"),
        ('{"type": "array", "items": "int"}', "AVRO"),
        ('{"type": "object"}', "JSON"),
        ('{"$schema": "x", "type": ["string"]}', "JSON"),
    ],
)
def test_guessing_the_type(text, type):
    assert guess_type(text) == type
