"""A sample instance description and password."""

from msgspec.structs import replace

from kavka.management.instances.instance import Instance, Node, PendingOperation
from kavka.management.instances.states import Operation, State

PASSWORD = "Nests-in-9-chimneys"


def instance(state: State) -> Instance:
    work = PendingOperation(operation=Operation.EXTEND, person="me", began_ms=1)
    found = Instance(
        id="orders",
        name="orders",
        created_ms=1,
        state=state,
        profile="default",
        flavour="100",
        storage=600,
        unit="MB",
        host="127.0.0.1",
        nodes=[Node(1, 21, 22, 23), Node(2, 31, 32, 33), Node(3, 41, 42, 43)],
        zookeeper=50,
    )
    return replace(found, failed=replace(work, before=found.size, size=found.size))
