"""Record samples with a release from git, as ``README.md`` describes.

python -m tests.upgrade.record COMMIT [KIND ...]
"""

import os
import shutil
import sys
import tempfile
from pathlib import Path

from tests.upgrade import archives, backup, cluster, console, instance, standalone
from tests.upgrade.release import Release

KINDS = {
    "format": standalone.record,
    "cluster": cluster.record,
    "instance": instance.record_single,
    "managed": instance.record_managed,
    "backup": backup.record,
    "console": console.record,
}


def record(release: Release, kind: str) -> None:
    name = f"{kind}-{release.format if kind == 'format' else release.version}"
    if archives.archive(name).exists():
        print(f"{name} exists, and is kept")
        return
    directory = archives.recorded_in(name)
    directory.mkdir(parents=True)
    KINDS[kind](release, directory)
    archives.pack(name)
    shutil.rmtree(directory)  # after a failure, it stays with the brokers' logs
    print(f"Recorded {name}")


def main(commit: str, *kinds: str) -> None:
    os.environ["JAVA_TOOL_OPTIONS"] = "-Dzookeeper.preAllocSize=16"  # kB, instead of 64 MB
    with tempfile.TemporaryDirectory(dir="/tmp") as directory:
        release = Release(commit, Path(directory))
        for kind in kinds or KINDS:
            record(release, kind)


if __name__ == "__main__":
    main(*sys.argv[1:])
