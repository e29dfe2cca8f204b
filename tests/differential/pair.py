"""One sequence's connections to both brokers. Sends each request to both and compares responses."""

import contextlib
import functools
import random
import select
import sys
import time

from kavka.protocol.messages.k18_api_versions import ApiVersionsRequest, ApiVersionsResponse
from tests.differential.findings import Finding, differences
from tests.differential.normalise import Normaliser
from tests.support.broker_process import TIMEOUT_FACTOR
from tests.support.wire import WireClient

TIMEOUT = 15 * TIMEOUT_FACTOR
CLOSED = {"error_code": "the connection was closed"}


class Diverged(Exception):
    """The brokers' states may differ from here on, so the sequence ends."""


@functools.cache
def shared_versions(ports):
    """Return the versions that both brokers offer, by API key."""
    offers = []
    for port in ports:
        with WireClient(port) as client:
            response = client.call(ApiVersionsRequest(), ApiVersionsResponse, 0)
        offers.append({api.api_key: api for api in response.api_keys})
    shared = {
        key: range(
            max(offer[key].min_version for offer in offers),
            min(offer[key].max_version for offer in offers) + 1,
        )
        for key in offers[0].keys() & offers[1].keys()
    }
    # Kafka 4 has removed Produce 0 to 2, but lists them for the sake of old librdkafka releases.
    return shared | {0: range(3, shared[0].stop)}


class Side:
    """One broker, with a connection for each client id."""

    def __init__(self, name, port, prefix):
        self.name = name
        self._port = port
        self.normaliser = Normaliser(prefix)
        self._clients = {}

    def send(self, request, version, client):
        if client not in self._clients:
            self._clients[client] = WireClient(self._port, timeout=TIMEOUT, client_id=client)
        self._clients[client].send(self.normaliser.request(request), version)

    def receive(self, request, version, client):
        """Return the normalised response to a request that was sent."""
        name = type(request).__name__.replace("Request", "Response")
        response_type = getattr(sys.modules[type(request).__module__], name)
        try:
            response = self._clients[client].receive(response_type, version)
        except ConnectionError:
            self._clients.pop(client).socket.close()
            return CLOSED
        except TimeoutError:
            self._clients.pop(client).socket.close()
            return {"error_code": "no response"}
        return self.normaliser.response(response, version)

    def call(self, request, version, client="main"):
        self.send(request, version, client)
        return self.receive(request, version, client)

    def socket(self, client):
        return self._clients[client].socket

    def has_response(self, client):
        return bool(select.select([self.socket(client)], [], [], 0)[0])

    def close(self):
        for client in self._clients.values():
            client.socket.close()


class Pair:
    """Kafka and Kavka as one sequence sees them, plus the sequence's random number generator."""

    def __init__(self, ports, seed, prefix):
        self.seed = seed
        self.random = random.Random(seed)
        self.prefix = prefix
        """The prefix of all topic names, group ids and transactional ids in this sequence."""
        self.kafka = Side("Kafka", ports[0], prefix)
        self.kavka = Side("Kavka", ports[1], prefix)
        self.sides = (self.kafka, self.kavka)
        self.topics = set()
        """The topics to delete at the end."""
        self.situations = []
        self.completed = False
        self.findings = []
        self.steps = []
        self._versions = shared_versions(ports)

    def pick(self, *values):
        return self.random.choice(values)

    def chance(self, probability):
        return self.random.random() < probability

    def mostly(self, usual, *others, rate=0.1):
        """Return ``usual``, or at the given rate one of the others."""
        return self.pick(*others) if self.chance(rate) else usual

    def around(self, *limits):
        """Return one of the limits or a neighbour of it."""
        return self.pick(*limits) + self.pick(-1, 0, 0, 1)

    def some(self, values):
        """Return at least one of the values, in random order."""
        return self.random.sample(list(values), self.random.randint(1, len(values)))

    def run_steps(self, count, weights):
        """Call ``count`` functions, drawn from a mapping of functions to weights."""
        for step in self.random.choices(list(weights), list(weights.values()), k=count):
            step()

    def version(self, request_type, lowest=0, highest=99):
        """Draw a version that both brokers offer, the newest more often than the others."""
        offered = [v for v in self._versions[request_type.API_KEY] if lowest <= v <= highest]
        return offered[-1] if self.chance(0.3) else self.pick(*offered)

    @contextlib.contextmanager
    def during(self, situation, condition=True):
        """Report a situation for the steps within, if the condition holds."""
        self.situations.append(situation if condition else None)
        yield
        self.situations.pop()

    def call(self, request, version=None, *, client="main", reads=False):
        """Send a request to both brokers, compare the responses, and return Kafka's.

        A difference ends the sequence unless ``reads`` marks the request as read-only.
        """
        version = self.version(type(request)) if version is None else version
        self.send(request, version, client)
        return self.receive(request, version, client, reads=reads)

    def read(self, request, version=None):
        """Like :meth:`call`, for a request that changes nothing."""
        return self.call(request, version, reads=True)

    def send(self, request, version, client):
        for side in self.sides:
            side.send(request, version, client)

    def receive(self, request, version, client, *, reads=False):
        responses = [side.receive(request, version, client) for side in self.sides]
        return self.compare(request, version, *responses, reads=reads)

    def compare(self, request, version, kafka, kavka, *, reads=False):
        """Record a step, and a finding if the responses differ; return Kafka's response."""
        self.steps.append((version, request, kafka))
        api = type(request).__name__.removesuffix("Request")
        differing = list(differences(api, kafka, kavka, self.situations))
        if any(accepted and accepted.diverges for _, accepted in differing):
            raise Diverged  # the other differences may follow from this one
        if found := [each for each, accepted in differing if not accepted]:
            self.findings.append(Finding(self.seed, list(self.steps), kavka, found))
            if not reads:
                raise Diverged
        return kafka

    def until(self, request, version, condition):
        """Poll each broker until its response meets the condition; return Kafka's response.

        It is a finding if a broker never meets the condition.
        """
        responses = [
            poll(functools.partial(side.call, request, version), condition) for side in self.sides
        ]
        if not all(map(condition, responses)):
            self.compare(request, version, *responses)
            raise AssertionError(f"seed {self.seed}: timed out polling with {request}: {responses}")
        return responses[0]

    def close(self):
        for side in self.sides:
            side.close()


def poll(function, condition):
    """Call ``function`` until its result meets the condition or time is up; return the result."""
    deadline = time.monotonic() + TIMEOUT
    pause = 0.001
    while not condition(result := function()) and time.monotonic() < deadline:
        time.sleep(pause)
        pause = min(pause * 1.5, 0.1)
    return result


def leaves(response, name):
    """Yield the values of all fields of a name, at any depth of a normalised response."""
    for key, value in response.items():
        if key == name:
            yield value
        elif isinstance(value, dict):
            yield from leaves(value, name)


def succeeded(response):
    return not any(leaves(response, "error_code"))
