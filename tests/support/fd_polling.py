"""Wait for file descriptors with `poll`.

After many tests, a worker's descriptor numbers are too high for `select`.
"""

from selectors import EVENT_READ, EVENT_WRITE, PollSelector


def wait_readable(files, timeout_s):
    """Wait until a file is readable and return the readable files, or an empty list on timeout."""
    return _wait_ready(files, EVENT_READ, timeout_s)


def wait_writable(files, timeout_s):
    """Wait until a file is writable and return the writable files, or an empty list on timeout."""
    return _wait_ready(files, EVENT_WRITE, timeout_s)


def _wait_ready(files, event, timeout_s):
    with PollSelector() as selector:
        for file in files:
            selector.register(file, event)
        return [key.fileobj for key, _ in selector.select(timeout_s)]
