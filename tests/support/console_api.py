"""Helpers for the console's REST API: login, uploads, and the results of tasks and batches."""

from tests.support import secured
from tests.support.broker_process import wait_for
from tests.support.browser import Browser, HttpResponse

API = "/api/v1"
CERTIFICATES = "/api/v1/certificates"
BOUNDARY = "----parts"
INSTANCES = "/api/v1/instances"


def task_of(browser: Browser, task: dict) -> dict:
    """Wait for a task to finish and return it."""
    path = f"{API}/tasks/{task['id']}"
    return wait_for("the task", lambda: (t := browser.get(path).json)["state"] != "executing" and t)


def upload(browser: Browser, method: str, path: str, **fields: bytes | str) -> HttpResponse:
    """Send a multipart upload, as ``curl -F`` or a browser form does."""
    parts = []
    for name, value in fields.items():
        data = value.encode() if isinstance(value, str) else value
        head = (
            f'--{BOUNDARY}\r\nContent-Disposition: form-data; name="{name}"; filename="x"\r\n\r\n'
        )
        parts.append(head.encode() + data + b"\r\n")
    body = b"".join((*parts, f"--{BOUNDARY}--\r\n".encode()))
    return browser.request(
        method, path, body, content_type=f"multipart/form-data; boundary={BOUNDARY}"
    )


def log_in(browser: Browser, name: str, password: str | None = None) -> int:
    given = {"name": name, "password": secured.secret(name) if password is None else password}
    return browser.send("POST", f"{API}/session", given).status


def ended(browser: Browser, task: str) -> dict:
    def found() -> dict | None:
        current = browser.get(f"/api/v1/tasks/{task}").json
        return current if current["state"] != "executing" else None

    return wait_for("the end of the task", found)


def results(response: HttpResponse) -> list[tuple[str, str | None]]:
    assert response.status == 200, response.text
    return [(e["name"], e["error"] and e["error"]["code"]) for e in response.json["results"]]
