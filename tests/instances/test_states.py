"""The instance state machine."""

from pathlib import Path

import pytest
from msgspec.structs import replace

from kavka.management.instances import operations, views
from kavka.management.instances.errors import InvalidInstanceState
from kavka.management.instances.home import JOURNAL, Folder, Home
from kavka.management.instances.instance import PendingOperation
from kavka.management.instances.scheduling import now_ms
from kavka.management.instances.states import TRANSITIONS, Operation, State
from tests.instances.samples import instance

# Expected transitions: each row is an operation, and a mark allows it in that column's state.
STATES = (
    "RUNNING", "ERROR", "FROZEN", "CREATING", "STARTING", "RESTARTING", "FREEZING",
    "EXTENDING", "DELETING", "EXTENDEDFAILED", "CREATEFAILED",
)  # fmt: skip
TABLE = """
create     . . . . . . . . . . .
edit       x x x . . . . . . x .
configure  x . . . . . . . . . .
restart    x x . . . . . . . . .
roll       x . . . . . . . . . .
freeze     x x . . . . . . . . .
unfreeze   . . x . . . . . . . .
extend     x . . . . . . . . . .
retry      . . . . . . . . . x .
undo       . . . . . . . . . x .
delete     x x x . . . . . x . .
forget     . . . . . . . . . . x
"""
ALLOWED = {
    (Operation(name), State(state)): mark == "x"
    for name, *marks in map(str.split, TABLE.strip().splitlines())
    for state, mark in zip(STATES, marks, strict=True)
}


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Folder:
    monkeypatch.setattr(operations, "wake", lambda folder: None)
    return Home(tmp_path).folder("orders")


def test_the_table_covers_every_operation_and_state() -> None:
    assert ALLOWED.keys() == {(o, s) for o in Operation for s in State}
    assert TRANSITIONS.keys() == set(Operation)


def request(folder: Folder, operation: Operation) -> None:
    """Request an operation through the entry point that the CLI and the API use."""
    match operation:
        case Operation.EDIT:
            operations.edit(folder, operations.InstanceUpdate(description="new"), "me")
        case Operation.CONFIGURE:
            operations.edit(folder, operations.InstanceUpdate(enable_auto_topic=False), "me")
        case Operation.EXTEND:
            operations.extend(folder, "me", storage=700)
        case Operation.RETRY | Operation.UNDO:
            operations.recover_extension(folder, operation, "me")
        case Operation.FORGET:
            operations.delete_failed(folder, "me")
        case _:
            operations.submit(folder, operation, "me")


@pytest.mark.parametrize("operation", Operation)
def test_operations_are_allowed_only_in_the_listed_states(
    folder: Folder, operation: Operation
) -> None:
    for state in State:
        before = instance(state)
        folder.write(before)
        if ALLOWED[operation, state]:
            request(folder, operation)
            after = folder.try_read()
            if operation is Operation.FORGET:
                assert after is None
            else:
                assert after is not None
                assert after.state == (TRANSITIONS[operation].during or state)
        else:
            with pytest.raises(InvalidInstanceState, match=f"orders is {state}"):
                request(folder, operation)
            assert folder.read() == before


@pytest.mark.parametrize(
    "operation", [o for o in Operation if TRANSITIONS[o].allowed & {State.RUNNING}]
)
def test_an_instance_runs_one_operation_at_a_time(folder: Folder, operation: Operation) -> None:
    folder.write(instance(State.RUNNING))
    request(folder, Operation.CONFIGURE)
    if operation is Operation.EDIT:
        request(folder, operation)
        return
    with pytest.raises(InvalidInstanceState, match="configure is still in progress"):
        request(folder, operation)


def test_a_frozen_instance_needs_no_supervisor(folder: Folder) -> None:
    for state, expected in ((State.RUNNING, State.ERROR), (State.FROZEN, State.FROZEN)):
        folder.write(instance(state))
        assert views.effective_instance(folder).state is expected


def test_the_journal_is_kept_after_an_instance_is_deleted(folder: Folder) -> None:
    folder.write(instance(State.RUNNING))
    request(folder, Operation.EDIT)
    request(folder, Operation.DELETE)
    folder.delete_record()
    lines = (folder.home.path / JOURNAL).read_text().splitlines()
    actual = [line.partition(" ")[2] for line in lines]
    assert actual == ["me orders edit description", "me orders delete"]


@pytest.mark.parametrize("operation", [Operation.CREATE, Operation.UNFREEZE, Operation.DELETE])
def test_a_supervisor_gets_time_to_start(folder: Folder, operation: Operation) -> None:
    state = TRANSITIONS[operation].during
    for age_ms, expected in ((0, state), (60_000, State.ERROR)):
        work = PendingOperation(operation=operation, person="me", began_ms=now_ms() - age_ms)
        folder.write(replace(instance(state), work=work))
        assert views.effective_instance(folder).state is expected
