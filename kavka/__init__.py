"""Kavka: a Kafka-compatible broker in pure Python."""

import os

__version__ = "2.0.0"

# When Python starts in a checkout, this directory shadows the installed package. The subpackages
# are its siblings there, so the checkout's root has to be searched too.
if not os.path.isdir(os.path.join(__path__[0], "config")):  # noqa: PTH112 (pathlib slows startup)
    __path__.append(os.path.dirname(__path__[0]))
