"""The fence against late transaction markers and share state from other brokers.

Epochs do not fence these requests if their sender has restarted within its leader epoch, or has
only given up a connection. It has then sent them again, and gone on: a late copy of a marker would
end the producer's next transaction.

A broker sends each kind over one connection at a time. Once it has used a newer one, whatever
arrives on an older one is therefore outdated, whichever process has sent it.
"""

from typing import Final, Literal

from kavka.broker.requests.request import Disconnect, Request

type Channel = Literal["markers", "share state"]

_CHANNELS_MAX: Final = 10_000
_ID_DIGITS_MAX: Final = 10


class SenderFence:
    """The age of the newest connection of each broker's channels. Owned by the event loop."""

    def __init__(self) -> None:
        self._newest: dict[tuple[str, Channel], float] = {}  # the least recently used first

    def check(self, request: Request, channel: Channel) -> None:
        """Raise Disconnect if the sender of an authorized request has used a newer connection."""
        sender = request.client_id
        is_broker = sender.isdecimal() and len(sender) <= _ID_DIGITS_MAX  # see Peers
        if not is_broker:
            return
        key = sender, channel
        since = request.connection.since
        if since < self._newest.get(key, since):
            raise Disconnect(f"broker {sender} has replaced this connection with a newer one")
        self._newest.pop(key, None)
        self._newest[key] = since
        if len(self._newest) > _CHANNELS_MAX:
            del self._newest[next(iter(self._newest))]
