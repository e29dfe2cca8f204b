"""One run of a procedure, which may be interrupted once, and the verdict on it."""

from contextlib import ExitStack

from kavka.protocol.errors import ErrorCode
from kavka.protocol.topics import TopicPartition
from tests.simulator import agreement
from tests.simulator.interruptions import steps, workload
from tests.simulator.interruptions.operator import USER, Operator
from tests.simulator.interruptions.procedures import FIRST_ASSIGNMENT, INTERNAL, PROCEDURES
from tests.simulator.interruptions.site import ACL_PATTERN, TOPIC, Site
from tests.simulator.replacements import watching_replacements
from tests.simulator.steps import pass_time

_SETTLE_SECONDS = 90
_CALM_CHECKS = 3
_MISLEADING = (ErrorCode.KAFKA_STORAGE_ERROR, ErrorCode.UNKNOWN_SERVER_ERROR)


class Run:
    """A site that has been prepared for a procedure."""

    def __init__(self, procedure, setup, seed):
        self.site = site = Site(seed, procedure.brokers, setup.settings)
        self._procedure = procedure
        self._operator = operator = Operator(site, avoids_controller=setup.avoids_controller)
        self._records = workload.Records(site)
        self._clients = [self._records]
        self._has_fault = self._has_rival = False
        site.run(operator.create(*FIRST_ASSIGNMENT))
        pass_time(site, 1)
        for index in range(len(FIRST_ASSIGNMENT)):
            assert site.run(self._records.write(TopicPartition(TOPIC, index)))
        if procedure.has_coordinators:
            self._clients.append(workload.Coordinated(site))
            site.run(operator.move("ABC", topics=INTERNAL))
            pass_time(site, 2)
            site.run(operator.elect())
        for action in procedure.preparation:
            site.run(action(operator))
            pass_time(site, 2)
            if procedure.writes_while_preparing:
                site.run(self._records.write(TopicPartition(TOPIC, 0)))
        operator.errors.clear()
        is_frozen = any(node.is_up and not node.is_running for node in site.nodes.values())
        problems = [] if is_frozen else self._settle()
        assert not problems, problems

    def interrupt(self, interruption):
        """Start a rival procedure, or inject a fault such as ``kill:A`` before any other event."""
        site = self.site
        if interruption in PROCEDURES:
            self._has_rival = True
            site.spawn(PROCEDURES[interruption].action(self._operator))
            return
        self._has_fault = True
        fault, victim = interruption.split(":")
        node = site.node(victim)
        site.outside.call_soon(lambda: node.is_up and getattr(site, fault)(node))
        site.world.ready.rotate()

    def perform(self, on_step):
        """Run the procedure, call ``on_step(broker_id, text)`` at each step, and list problems."""
        site = self.site
        controller = site.node("C").process.broker.controller
        first_term = controller._active
        with ExitStack() as reporting:
            reporting.enter_context(steps.reporting_cluster_steps(on_step))
            reporting.enter_context(watching_replacements(site.zookeeper, site.nodes))
            if self._procedure.has_disk_steps:
                reporting.enter_context(steps.reporting_disk_steps(site.node("A"), on_step))
            site.outside.call_soon(on_step, site.ids["A"], "leads as the procedure begins")
            site.outside.start(workload.watch_replaced_leaders(site))
            site.spawn(self._procedure.action(self._operator))
            site.spawn(self._records.write_during_procedure())
            problems = self._settle()
        if first_term.resigned and site.node("C").is_up and not self._has_fault:
            problems.append("the controller has resigned")
        # Brokers that are down start only after that verdict, because a start repairs much.
        return problems or self._restart() or [*self._broken_promises()]

    def _restart(self):
        stopped = [node for node in self.site.nodes.values() if not node.is_up]
        for node in stopped:
            node.start()
        return [f"after a restart, {each}" for each in self._settle()] if stopped else []

    def _settle(self):
        """Wait until all brokers keep agreeing with the store. Return the lasting differences."""
        deadline = self.site.world.now + _SETTLE_SECONDS
        calm = 0
        while calm < _CALM_CHECKS:
            pass_time(self.site, 0.5)
            calm = 0 if any(self._differences()) else calm + 1
            if not calm and self.site.world.now > deadline:
                return [*self._differences()]
        return []

    def _differences(self):
        site = self.site
        if not all(task.done() for task in site.tasks):
            yield "a request has no response"
        yield from agreement.differences(site)
        credentials = agreement.stored_config(site.zookeeper, "users", USER)
        for broker in (node.process.broker for node in site.nodes.values() if node.is_ready):
            if broker.override_store.cached("users").get(USER, {}) != credentials:
                yield f"broker {broker.node_id} has other credentials"
            if broker.authorizer.acls.table.entries(ACL_PATTERN) != site.acls():
                yield f"broker {broker.node_id} has other ACLs"

    def _broken_promises(self):
        errors, effect = self._operator.errors, self._procedure.effect
        is_undisturbed = not self._has_fault and not self._has_rival
        refusal = self._procedure.refusal
        if refusal and is_undisturbed and not errors:
            yield "the procedure was not refused"
        for api, code in errors:
            if (is_undisturbed and code is not refusal) or code in _MISLEADING:
                yield f"{api} returned {code.name}"
        if effect and not errors and not self._has_rival and not effect(self.site):
            yield "the procedure reported success, but had no effect"
        for client in self._clients:
            yield from client.problems()
