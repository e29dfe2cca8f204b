"""The fleet as one application of a rehearsal."""

from tests.rehearsal.clients import Application
from tests.rehearsal.model import Topic
from tests.rehearsal.open_clients.fleet import Fleet
from tests.rehearsal.site import Site, Violation


class FleetApplication(Application):
    def __init__(self, site: Site, topic: Topic) -> None:
        super().__init__(site, topic)
        self._fleet = Fleet(site.directory, self._connection, self.report)

    def _connection(self) -> list[str]:
        site = self.site
        login = [str(site.trusted), site.passwords["admin"]] if site.is_secure else []
        return [site.bootstrap, *login]

    def report(self, text: str) -> None:
        self.site.violations.append(Violation("open-clients", text))

    def start(self) -> None:
        self._fleet.start()

    def assert_working(self) -> None:
        self._fleet.require_work()

    def pause(self) -> None:
        self._fleet.pause()

    def drain(self) -> None:
        self._fleet.check()

    def stop(self) -> None:
        self._fleet.stop()
