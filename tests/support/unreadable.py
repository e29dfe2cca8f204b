"""A disk whose files cannot be looked up."""

import errno
import os

_LOOKUPS = ("stat", "lstat", "scandir", "listdir")


def make_unreadable(prefix, monkeypatch):
    """Fail each lookup of a path that starts with ``prefix``. Opening it still works."""

    def is_hit(path):
        return str(path).startswith(str(prefix))

    def failing(function):
        def call(path, *arguments, **options):
            if is_hit(path):
                raise OSError(errno.EIO, "Input/output error", str(path))
            return function(path, *arguments, **options)

        return call

    def access(path, *arguments, original=os.access, **options):
        return not is_hit(path) and original(path, *arguments, **options)

    for name in _LOOKUPS:
        monkeypatch.setattr(os, name, failing(getattr(os, name)))
    monkeypatch.setattr(os, "access", access)
