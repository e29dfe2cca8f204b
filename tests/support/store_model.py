"""A model of ZooKeeper's semantics, and a state machine that compares a store with it."""

import asyncio
import shutil
import tempfile
from collections.abc import Coroutine
from pathlib import Path
from typing import Any

import pytest
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, rule

from kavka.replication.store.base import (
    ANY_VERSION,
    BadVersion,
    Check,
    Create,
    Delete,
    EventType,
    MultiFailed,
    NoChildrenForEphemerals,
    NodeExists,
    NoNode,
    NotEmpty,
    Operation,
    SetData,
    StoreError,
    WatchEvent,
)
from kavka.replication.store.local import LocalStore
from kavka.runtime.clock import ManualClock

CLOCK = ManualClock()
NAMES = st.sampled_from(["a", "b"])
PATHS = st.lists(NAMES, min_size=1, max_size=3).map(lambda names: "/" + "/".join(names))
DATA = st.binary(max_size=3)
VERSIONS = st.sampled_from([ANY_VERSION, ANY_VERSION, 0, 1])
CREATES = st.builds(Create, PATHS, DATA, st.sampled_from([False, False, True]), st.booleans())
OPERATIONS: st.SearchStrategy[Operation] = st.one_of(
    CREATES,
    st.builds(SetData, PATHS, DATA, VERSIONS),
    st.builds(Delete, PATHS, VERSIONS),
    st.builds(Check, PATHS, VERSIONS),
)


class ModelNode:
    def __init__(self, data: bytes, ephemeral: bool) -> None:
        self.data = data
        self.ephemeral = ephemeral
        self.version = 0
        self.creates = 0
        self.deletes = 0


class Model:
    """A model of ZooKeeper's semantics on a dict."""

    def __init__(self) -> None:
        self.nodes = {"/": ModelNode(b"", False)}

    def children(self, path: str) -> list[str]:
        prefix = "/" if path == "/" else path + "/"
        return sorted(
            p[len(prefix) :]
            for p in self.nodes
            if p != "/" and p.startswith(prefix) and "/" not in p[len(prefix) :]
        )

    def need(self, path: str, version: int) -> ModelNode:
        if path not in self.nodes:
            raise NoNode(path)
        if version not in (ANY_VERSION, self.nodes[path].version):
            raise BadVersion(path)
        return self.nodes[path]

    def apply(self, operation: Operation) -> str | None:
        match operation:
            case Create(path, data, ephemeral, sequence):
                parent_path = path.rpartition("/")[0] or "/"
                parent = self.need(parent_path, ANY_VERSION)
                if sequence:
                    path = f"{path}{parent.creates:010d}"
                if parent.ephemeral:
                    raise NoChildrenForEphemerals(path)
                if path in self.nodes:
                    raise NodeExists(path)
                self.nodes[path] = ModelNode(data, ephemeral)
                parent.creates += 1
                return path
            case SetData(path, data, version):
                node = self.need(path, version)
                node.data = data
                node.version += 1
            case Delete(path, version):
                self.need(path, version)
                if self.children(path):
                    raise NotEmpty(path)
                del self.nodes[path]
                self.nodes[path.rpartition("/")[0] or "/"].deletes += 1
            case Check(path, version):
                self.need(path, version)
        return None

    def copy(self) -> "Model":
        clone = Model()
        clone.nodes = {}
        for path, node in self.nodes.items():
            clone.nodes[path] = ModelNode(node.data, node.ephemeral)
            clone.nodes[path].__dict__.update(node.__dict__)
        return clone


class StoreMachine(RuleBasedStateMachine):
    """Random operations on the store and the model; they must agree after every step."""

    @initialize()
    def open(self) -> None:
        self.loop = asyncio.new_event_loop()
        self.store = self.begin()
        self.model = Model()
        self.seen: list[WatchEvent] = []
        self.expected: list[WatchEvent] = []
        self.data_watches: set[str] = set()
        self.child_watches: set[str] = set()

    def begin(self) -> Any:
        """Open a new, empty store."""
        self.crashed: list[LocalStore] = []
        self.directory = tempfile.TemporaryDirectory()
        self.path = str(Path(self.directory.name) / "metadata.db")
        return self.run(LocalStore.open(self.path, CLOCK))

    def go_on(self, crash: bool) -> Any:
        """Reopen the store after a clean close or a crash."""
        if crash:  # copy the files as a dead process would have left them
            left = Path(self.path).parent / f"crash{len(self.crashed)}"
            left.mkdir()
            for file in Path(self.path).parent.glob("metadata.db*"):
                shutil.copy(file, left)
            self.crashed.append(self.store)
            self.path = str(left / "metadata.db")
        else:
            self.run(self.store.close())
        return self.run(LocalStore.open(self.path, CLOCK))

    def end(self) -> None:
        """Close all stores."""
        for store in [self.store, *self.crashed]:
            self.run(store.close())
        self.directory.cleanup()

    def run(self, coroutine: Coroutine[Any, Any, Any]) -> Any:
        return self.loop.run_until_complete(coroutine)

    def expect_events(self, operation: Operation, path: str) -> None:
        parent = path.rpartition("/")[0] or "/"
        match operation:
            case Create():
                self.expect_data(path, EventType.CREATED)
                self.expect_child(parent)
            case SetData():
                self.expect_data(path, EventType.CHANGED)
            case Delete():
                if path in self.data_watches | self.child_watches:
                    self.expected.append(WatchEvent(EventType.DELETED, path))
                self.data_watches.discard(path)
                self.child_watches.discard(path)
                self.expect_child(parent)

    def expect_data(self, path: str, kind: EventType) -> None:
        if path in self.data_watches:
            self.data_watches.remove(path)
            self.expected.append(WatchEvent(kind, path))

    def expect_child(self, path: str) -> None:
        if path in self.child_watches:
            self.child_watches.remove(path)
            self.expected.append(WatchEvent(EventType.CHILD, path))

    @rule(operations=st.lists(OPERATIONS, min_size=1, max_size=4))
    def multi(self, operations: list[Operation]) -> None:
        trial = self.model.copy()
        results: list[str | None] = []
        try:
            for index, operation in enumerate(operations):  # noqa: B007
                results.append(trial.apply(operation))
        except StoreError as error:
            with pytest.raises(MultiFailed) as caught:
                self.run(as_coroutine(self.store.multi(operations)))
            assert caught.value.index == index
            assert type(caught.value.error) is type(error)
            return
        self.model = trial
        for operation, result in zip(operations, results, strict=True):
            self.expect_events(operation, result or operation.path)
        given = self.run(as_coroutine(self.store.multi(operations)))
        for operation, result, real in zip(operations, results, given, strict=True):
            match operation:
                case Create():
                    assert real == result
                case SetData():
                    assert real.data_length == len(operation.data)
                case _:
                    assert real is None

    @rule(operations=st.lists(OPERATIONS, min_size=1, max_size=4))
    def pipelined(self, operations: list[Operation]) -> None:
        """Send single operations without waiting for responses in between."""

        def send(operation: Operation) -> "asyncio.Future[Any]":
            match operation:
                case Create(path, data, ephemeral, sequence):
                    return self.store.create(path, data, ephemeral=ephemeral, sequence=sequence)
                case SetData():
                    return self.store.set(*operation)
                case Delete():
                    return self.store.delete(*operation)
                case Check():
                    return self.store.multi([operation])

        async def send_all() -> list[Any]:
            futures = [send(operation) for operation in operations]
            return await asyncio.gather(*futures, return_exceptions=True)

        for operation, real in zip(operations, self.run(send_all()), strict=True):
            try:
                result = self.model.apply(operation)
            except StoreError as error:
                real = real.error if isinstance(real, MultiFailed) else real
                assert type(real) is type(error)
            else:
                assert not isinstance(real, Exception)
                if isinstance(operation, Create):
                    assert real == result
                self.expect_events(operation, result or operation.path)

    def watch(self, event: WatchEvent) -> None:
        self.seen.append(event)

    @rule(path=PATHS)
    def get(self, path: str) -> None:
        try:
            node = self.model.need(path, ANY_VERSION)
        except NoNode:
            with pytest.raises(NoNode):
                self.run(as_coroutine(self.store.get(path, self.watch)))
        else:
            data, stat = self.run(as_coroutine(self.store.get(path, self.watch)))
            assert (data, stat.version) == (node.data, node.version)
            self.data_watches.add(path)

    @rule(path=PATHS)
    def exists(self, path: str) -> None:
        stat = self.run(as_coroutine(self.store.exists(path, self.watch)))
        assert (stat is not None) == (path in self.model.nodes)
        self.data_watches.add(path)

    @rule(path=st.one_of(PATHS, st.just("/")))
    def children(self, path: str) -> None:
        if path not in self.model.nodes:
            with pytest.raises(NoNode):
                self.run(as_coroutine(self.store.children(path, self.watch)))
        else:
            names = self.run(as_coroutine(self.store.children(path, self.watch)))
            assert sorted(names) == self.model.children(path)
            self.child_watches.add(path)

    @rule(crash=st.booleans())
    def reopen(self, crash: bool) -> None:
        """Reopen the store. Ephemeral nodes and watches disappear, and everything else remains."""
        self.store = self.go_on(crash)
        self.data_watches.clear()
        self.child_watches.clear()
        for path in [path for path, node in self.model.nodes.items() if node.ephemeral]:
            self.model.apply(Delete(path))

    @invariant()
    def agree(self) -> None:
        if not hasattr(self, "store"):
            return
        assert self.seen == self.expected
        for path, node in self.model.nodes.items():
            data, stat = self.run(as_coroutine(self.store.get(path)))
            assert data == node.data
            assert stat.version == node.version
            assert stat.cversion == node.creates + node.deletes
            assert stat.num_children == len(self.model.children(path))
            assert (stat.ephemeral_owner != 0) == node.ephemeral
            assert stat.czxid <= stat.mzxid
            if node.ephemeral:
                assert stat.ephemeral_owner == self.store.session_id

    def teardown(self) -> None:
        if hasattr(self, "store"):
            self.end()
            self.loop.close()


async def as_coroutine(future: "asyncio.Future[Any]") -> Any:
    return await future
