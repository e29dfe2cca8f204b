"""Release of the memory that a handled exception keeps."""


def without_frames[E: BaseException](error: E) -> E:
    """Drop the tracebacks of ``error`` and its causes, and return ``error``.

    Call this when an expected error becomes a result or a response. Its traceback refers to the
    frames, and with them to the whole request. If a frame also refers to the error, only the
    garbage collector frees them, which counts objects and not their size.

    The frames themselves stay intact, because a running coroutine may share the error.
    """
    chain: list[BaseException | None] = [error]
    while chain:
        each = chain.pop()
        if each is not None and each.__traceback__ is not None:
            each.__traceback__ = None
            chain += each.__cause__, each.__context__
    return error
