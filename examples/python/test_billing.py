"""Happy-path tests of billing.py. Run them with `pytest --kavka-chaos-sweep` too."""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

from billing import TOPICS, Billing


def new_service(kavka):
    return Billing(kavka.client_config())


@contextmanager
def running_service(kavka):
    for topic in (*TOPICS, "invoices"):
        kavka.create_topic(topic, 2)
    stopping = threading.Event()
    with ThreadPoolExecutor() as pool:
        running = pool.submit(lambda: new_service(kavka).run(stopping))
        try:
            kavka.wait_until_assigned("billing")
            yield
        finally:
            stopping.set()
            running.result()


def order(name, *prices):
    items = [(name, {"type": "item", "price": price}) for price in prices]
    return [*items, (name, {"type": "checkout"})]


def test_paid_orders_are_invoiced(kavka):
    with running_service(kavka):
        kavka.seed({"orders": order("alice", 1, 2, 3, 4) + order("bob", 10, 20, 30)})
        kavka.seed({"payments": [("alice", {"type": "payment"}), ("bob", {"type": "payment"})]})
        kavka.wait_until_consumed("billing")
    invoices = sorted((each.key, each.json()["total"]) for each in kavka.records("invoices"))
    assert invoices == [(b"alice", 10), (b"bob", 60)]


def test_an_unpaid_order_is_not_invoiced(kavka):
    with running_service(kavka):
        kavka.seed({"orders": order("alice", 5)})
        kavka.wait_until_consumed("billing")
    assert kavka.records("invoices") == []
