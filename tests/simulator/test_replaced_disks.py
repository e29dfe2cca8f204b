"""A standalone broker lowers the offsets of logs that are gone, not of those that may return."""

import pytest

from kavka.storage.directories.roster import ROSTER
from kavka.storage.names import parse_directory
from tests.simulator.blackouts.client import Client
from tests.simulator.blackouts.site import Site

pytestmark = pytest.mark.simulator

TOPIC = "input"


class Story(Client):
    """A stopped broker whose group is at offset 4 of a log in ``/third``."""

    def __init__(self, monkeypatch):
        super().__init__(Site(1, 0, log_dirs="/data,/second,/third"))
        self.node = self.site.nodes[1]
        # The simulator keeps the metadata outside the disks.
        self.node.fs.atomic_write("/data/metadata.db", b"")
        monkeypatch.setattr("kavka.broker.startup.store_directories", lambda _: ["/data"])
        self.site.run(self.find_coordinators())
        self.site.run(self.create(TOPIC, {}))
        self.write(4)
        self.site.run(self.commit(TOPIC, 4))
        self.stop()
        assert self.node.fs.exists(f"/third/{TOPIC}-0")

    def write(self, count):
        for _ in range(count):
            self.site.run(self.produce(TOPIC, b"record"))

    def offset(self):
        return self.site.run(self.committed(TOPIC))

    def start(self):
        self.site.power_on()
        self.site.wait_until_ready()

    def stop(self):
        self.node.process.loop.start(self.node.process.stop())
        self.site.wait(lambda: not self.node.is_up)

    def start_until(self, step, *, power):
        """Interrupt a start after that many syncs. Return False if it has finished before."""
        self.site.power_on()
        stopped = self.site.at_step(step, lambda: self.node.kill(power=power))
        self.site.wait(lambda: stopped.done() or self.node.is_ready)
        self.site.on_step = lambda: None
        return stopped.done()

    def unmount(self):
        self.node.fs.rename("/third", "/elsewhere")
        self.node.fs.mkdir("/third")
        self.site.write_back()

    def mount(self):
        self.node.fs.remove_tree("/third")
        self.node.fs.rename("/elsewhere", "/third")

    def replace_disk(self, path="/third"):
        fs = self.node.fs
        fs.remove_tree(path)
        fs.mkdir(path)
        fs.atomic_write(f"{path}/meta.properties", fs.read_bytes("/data/meta.properties"))
        self.site.write_back()


def remove_log(story):
    story.node.fs.remove_tree(f"/third/{TOPIC}-0")


def remove_all_but_hidden_files(story):
    """Empty the log's directory as ``rm -r *`` does."""
    fs = story.node.fs
    for name in fs.listdir("/third"):
        if not name.startswith("."):
            remove = fs.remove_tree if parse_directory(name) else fs.unlink
            remove(f"/third/{name}")


def replace_disk_and_add_another(story):
    story.replace_disk()
    story.node.settings["log.dirs"] += ",/fourth"


@pytest.mark.parametrize(
    "event",
    [Story.replace_disk, replace_disk_and_add_another, remove_log, remove_all_but_hidden_files],
)
def test_an_offset_stays_lowered_until_its_group_commits(monkeypatch, event):
    story = Story(monkeypatch)
    event(story)
    story.start()
    story.write(6)
    story.stop()
    story.start()
    assert story.offset() == 0
    story.site.run(story.commit(TOPIC, 4))  # the same number, but now among the new records
    story.node.kill(power=False)
    story.start()
    assert story.offset() == 4


@pytest.mark.parametrize("power", [False, True])
def test_an_offset_is_lowered_wherever_the_start_is_interrupted(monkeypatch, power):
    for step in range(1, 100):
        story = Story(monkeypatch)
        story.replace_disk()
        if not story.start_until(step, power=power):
            break
        story.start()
        assert story.offset() == 0, step
    assert 3 < step < 99


def replace_a_fourth_disk(story):
    story.node.settings["log.dirs"] += ",/fourth"
    story.start()
    story.stop()
    story.replace_disk("/fourth")


def test_a_replaced_disk_moves_no_offset_of_another_disk(monkeypatch):
    story = Story(monkeypatch)
    replace_a_fourth_disk(story)
    story.start()
    assert story.offset() == 4


def test_a_replaced_disk_lowers_nothing_while_another_is_unmounted(monkeypatch):
    story = Story(monkeypatch)
    replace_a_fourth_disk(story)
    story.unmount()
    story.start()
    story.node.kill(power=True)
    story.start()
    story.stop()
    story.mount()
    story.start()
    assert story.offset() == 4


def unmount_before_the_first_roster(story):
    for directory in ("/data", "/second"):  # as 1.0.0 left them
        story.node.fs.unlink(f"{directory}/{ROSTER}")
    story.unmount()


def misspell_directory(story):
    story.node.settings["log.dirs"] = "/data,/second,/thrid"


@pytest.mark.parametrize(
    "event", [Story.unmount, unmount_before_the_first_roster, misspell_directory]
)
def test_a_disk_that_may_return_lowers_nothing_wherever_the_start_is_interrupted(
    monkeypatch, event
):
    for step in range(1, 100):
        story = Story(monkeypatch)
        event(story)
        if not story.start_until(step, power=False):
            break
        story.start()
        assert story.offset() == 4, step
    assert story.offset() == 4
    assert 1 < step < 99
