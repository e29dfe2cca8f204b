"""A minimal HTTP client for console tests. It exposes raw responses and follows no redirects."""

import http.client
import json
import ssl
from typing import Any
from urllib.parse import urlencode, urlsplit


class HttpResponse:
    """A fully read HTTP response."""

    def __init__(self, response: http.client.HTTPResponse) -> None:
        self.status = response.status
        self.headers = response.headers
        self.text = response.read().decode()

    @property
    def json(self) -> Any:
        return json.loads(self.text)


class Browser:
    """HTTP client with a cookie jar. Each request uses a new connection."""

    def __init__(self, url: str, context: ssl.SSLContext | None = None) -> None:
        self.url = urlsplit(url)
        self.context = context
        self.cookies: dict[str, str] = {}

    def request(
        self, method: str, path: str, body: bytes | None = None, **headers: str
    ) -> HttpResponse:
        """Send a request. Keyword arguments become headers, with ``_`` replaced by ``-``."""
        host, port = self.url.hostname, self.url.port
        connection: http.client.HTTPConnection
        if self.url.scheme == "https":
            connection = http.client.HTTPSConnection(host, port, timeout=60, context=self.context)
        else:
            connection = http.client.HTTPConnection(host, port, timeout=60)
        sent = {name.replace("_", "-"): value for name, value in headers.items()}
        if self.cookies:
            sent.setdefault("cookie", "; ".join(f"{k}={v}" for k, v in self.cookies.items()))
        try:
            connection.request(method, path, body, sent)
            response = HttpResponse(connection.getresponse())
        finally:
            connection.close()
        for cookie in response.headers.get_all("set-cookie") or ():
            name, _, value = cookie.partition(";")[0].partition("=")
            if "max-age=0" not in cookie.lower():
                self.cookies[name] = value
            else:
                self.cookies.pop(name, None)
        return response

    def get(self, path: str, **headers: str) -> HttpResponse:
        return self.request("GET", path, **headers)

    def send(self, method: str, path: str, value: object, **headers: str) -> HttpResponse:
        """Send a request with a JSON body."""
        headers.setdefault("content_type", "application/json")
        return self.request(method, path, json.dumps(value).encode(), **headers)

    def form(self, path: str, fields: dict[str, str], **headers: str) -> HttpResponse:
        """POST a URL-encoded form."""
        headers.setdefault("content_type", "application/x-www-form-urlencoded")
        return self.request("POST", path, urlencode(fields).encode(), **headers)
