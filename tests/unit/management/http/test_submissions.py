"""The memory of form submissions is bounded, and recognizes a repeated upload."""

import asyncio

from starlette.requests import Request
from starlette.responses import Response

from kavka.config.limits import CONSOLE_BODY_BYTES_MAX
from kavka.management.http.submissions import Submissions, fingerprint


def test_an_upload_is_recognized_whatever_its_boundary():
    def key(boundary, content):
        async def receive():
            return {"type": "http.request", "body": b"--%s\r\n%s" % (boundary, content)}

        headers = [(b"content-type", b"multipart/form-data; boundary=" + boundary)]
        scope = {"type": "http", "path": "/topics:transfer", "headers": headers}
        return asyncio.run(fingerprint(Request(scope, receive), ""))

    assert key(b"one", b"a") == key(b"two", b"a") != key(b"two", b"b")


def test_the_oldest_responses_make_room():
    async def submit():
        return Response(bytes(CONSOLE_BODY_BYTES_MAX // 2))

    async def repeats(*keys):
        submissions = Submissions()
        return [(await submissions.once(key, submit, lambda: False))[1] for key in keys]

    assert asyncio.run(repeats(b"a", b"b", b"a", b"c", b"b", b"a")) == [0, 0, 1, 0, 1, 0]


def test_a_waiting_repeat_shares_an_error_and_a_later_one_runs_again():
    calls = []

    async def submit():
        calls.append(1)
        await asyncio.sleep(0)
        raise TimeoutError

    async def scenario():
        submissions = Submissions()
        for _ in range(2):
            clicks = [submissions.once(b"a", submit, lambda: False) for _ in range(2)]
            errors = await asyncio.gather(*clicks, return_exceptions=True)
            assert [type(each) for each in errors] == [TimeoutError] * 2

    asyncio.run(scenario())
    assert len(calls) == 2
