"""A power loss excuses no missing record of a topic that syncs before it acknowledges."""

import asyncio
import os

import pytest

from kavka.storage import checkpoints
from tests.support.logs import append, new_manager, topic_config
from tests.unit.storage.manager_support import A0, Disks, crash, need


@pytest.mark.parametrize(("flush_messages", "is_loss"), [(1, True), (2, False)])
def test_a_log_that_ends_below_its_high_watermark_after_a_reboot(tmp_path, flush_messages, is_loss):
    disks = Disks(tmp_path)
    config = topic_config(flush_messages=flush_messages)

    async def start(boot):
        manager = new_manager(disks.config, boot=boot)
        manager.directories.open()
        manager.directories.claim(1, "cluster")
        await manager.start(lambda _: config)
        return manager

    async def main():
        manager = await start(b"first")
        await manager.directories.clear_data_loss()
        log = manager.get_or_create(A0, config)
        kept = append(log, "kept")
        append(log, "lost")
        await crash(manager)
        # The recovery point is checkpointed much less often than the high watermark.
        disks.file(checkpoints.HIGH_WATERMARKS).write_text("0\n1\na 0 2\n")
        os.truncate(log.segments.last.path, kept.size)

        manager = await start(b"second")
        lost_tail = need(manager, A0).lost_tail
        await manager.stop()
        assert (lost_tail is not None) == is_loss

    asyncio.run(main())
