"""Waiting for descriptors of any number: a worker that has run many tests is beyond those that `select` takes."""

from selectors import EVENT_READ, EVENT_WRITE, PollSelector


def readable(files, timeout_s):
    """Those that can be read, as soon as there is one."""
    return _ready(files, EVENT_READ, timeout_s)


def writable(files, timeout_s):
    """Those that can be written, as soon as there is one."""
    return _ready(files, EVENT_WRITE, timeout_s)


def _ready(files, event, timeout_s):
    with PollSelector() as selector:
        for each in files:
            selector.register(each, event)
        return [key.fileobj for key, _ in selector.select(timeout_s)]
