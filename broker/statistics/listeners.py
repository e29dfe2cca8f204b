"""What is counted of each listener."""


class ListenerTraffic:
    """The connections of one listener, all there have been. Every figure only grows.

    Bytes are those of requests and answers with their size prefixes: TLS adds its own to them.
    """

    __slots__ = ("accepted", "bytes_in", "bytes_out", "failed_logins", "misdirected", "throttled")

    def __init__(self) -> None:
        self.bytes_in = 0
        self.bytes_out = 0
        self.accepted = 0  # connections let in
        self.failed_logins = 0  # by SASL, and TLS handshakes that came to nothing
        self.misdirected = 0  # connections that spoke TLS or HTTP to a listener without
        self.throttled = 0  # requests whose client had to wait for a quota
