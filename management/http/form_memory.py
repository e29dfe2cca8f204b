"""The bound on the memory that submitted forms leave behind.

Jinja's contexts and macros refer to each other, so a rendered page keeps its request until a
garbage collection. The collector counts objects and not their size, so it can wait for gigabytes.
"""

import gc
from typing import TYPE_CHECKING

from kavka.config.limits import CONSOLE_UNCOLLECTED_FORM_BYTES_MAX

if TYPE_CHECKING:
    from starlette.types import Message, Receive


class FormMemory:
    """The size of the forms that have arrived since this object last ran the collector."""

    def __init__(self) -> None:
        self._size = 0

    def counted(self, receive: "Receive") -> "Receive":
        """Wrap a request's ``receive``, so that it frees earlier forms at the limit."""

        async def receive_counted() -> "Message":
            message = await receive()
            self._size += len(message.get("body", b""))
            if self._size >= CONSOLE_UNCOLLECTED_FORM_BYTES_MAX:
                self._size = 0
                gc.collect()
            return message

        return receive_counted
