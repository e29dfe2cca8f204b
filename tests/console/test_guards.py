"""Host header validation, security headers and the format of API errors."""

import pytest

from tests.support.browser import Browser


@pytest.mark.parametrize("host", ["evil.example", "evil.example:80", "127.0.0.1.evil.example", ""])
def test_an_unknown_host_header_is_rejected(browser: Browser, host: str) -> None:
    response = browser.get("/", host=host)
    assert response.status == 421
    assert "management.hosts" in response.text


def test_localhost_is_an_allowed_host(browser: Browser) -> None:
    assert browser.get("/", host=f"localhost:{browser.url.port}").status == 200


def test_responses_have_security_headers_and_no_server_header(browser: Browser) -> None:
    headers = browser.get("/").headers
    assert "server" not in headers
    assert "date" not in headers
    assert headers["x-frame-options"] == "DENY"
    assert headers["x-content-type-options"] == "nosniff"
    assert headers["content-security-policy"].startswith("default-src 'self'")


def test_api_errors_have_a_code_a_message_and_a_field(browser: Browser) -> None:
    def error(method: str, path: str, body: bytes | None = None, **headers: str) -> object:
        response = browser.request(method, f"/api/v1{path}", body, **headers)
        found = response.json["error"]
        assert found["message"]
        return response.status, found["code"], found["field"]

    assert error("GET", "/nothing") == (404, "NO_SUCH_PATH", None)
    assert error("PATCH", "/tokens") == (405, "METHOD_NOT_ALLOWED", None)
    json = {"content_type": "application/json"}
    assert error("POST", "/tokens", b"{", **json) == (400, "INVALID_BODY", None)
    assert error("POST", "/tokens", b'{"days": 0}', **json) == (400, "INVALID_BODY", "days")
    assert browser.request("PATCH", "/api/v1/tokens").headers["allow"] == "GET, HEAD, POST"
