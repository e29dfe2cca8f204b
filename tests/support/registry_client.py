"""A minimal HTTP client for a schema registry, and sample schemas."""

import base64
import http.client
import json
from urllib.parse import quote, urlsplit


def avro(*fields, name="Order"):
    """Return a record schema. A field is a complete definition, or the name of an optional int."""
    definitions = [
        {"name": each, "type": "int", "default": 0} if isinstance(each, str) else each
        for each in fields
    ]
    schema = {"type": "record", "name": name, "fields": definitions}
    return json.dumps(schema, separators=(",", ":"))


def basic(name, password):
    return {"Authorization": "Basic " + base64.b64encode(f"{name}:{password}".encode()).decode()}


class RegistryClient:
    def __init__(self, url, headers=None, tls=None):
        self.url = url
        self._headers = headers or {}
        self._tls = tls

    def send(self, method, path, body=None, headers=None):
        """Return the response, with its body in ``data``."""
        address = urlsplit(self.url).netloc
        if self._tls is None:
            connection = http.client.HTTPConnection(address, timeout=120)
        else:
            connection = http.client.HTTPSConnection(address, timeout=120, context=self._tls)
        data = body if isinstance(body, bytes | None) else json.dumps(body).encode()
        try:
            connection.request(method, path, data, {**self._headers, **(headers or {})})
            response = connection.getresponse()
            response.data = response.read()
        finally:
            connection.close()
        return response

    def call(self, method, path, body=None):
        """Return the JSON of a successful response."""
        response = self.send(method, path, body)
        assert response.status in (200, 204), response.data
        return json.loads(response.data or "null")

    def error(self, method, path, body=None, headers=None):
        """Return the error code and the message of a failed request."""
        response = self.send(method, path, body, headers)
        assert response.status >= 400, response.data
        error = json.loads(response.data)
        assert str(error["error_code"]).startswith(str(response.status))
        return error["error_code"], error["message"]

    def code(self, method, path, body=None, headers=None):
        return self.error(method, path, body, headers)[0]

    def get(self, path):
        return self.call("GET", path)

    def register(self, subject, schema, **fields):
        """Register a schema and return its id."""
        return self.call("POST", versions(subject), {"schema": schema, **fields})["id"]


def versions(subject):
    return f"/subjects/{quote(subject, safe='')}/versions"
