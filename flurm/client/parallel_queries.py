"""Lets the independent queries of a command travel together, so that a distant user waits for them once."""

from collections.abc import Callable
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from flurm.client.connection import ControllerClient


def start_query[T](controller: ControllerClient, query: Callable[[], T]) -> Callable[[], T]:
    """Return a function, to be called once, that returns the result of `query` or raises its exception.

    Outside the cluster, the query starts now, on another thread. It must therefore change and print nothing. On a host
    of the cluster a thread would cost more than a round trip, so the query runs only when the function is called.
    """
    if not controller.is_remote_login:
        return query
    from flurm.util.threads import background_thread

    results: list[T] = []
    errors: list[BaseException] = []

    def run() -> None:
        try:
            results.append(query())
        except BaseException as error:  # This includes a warm process's request to run the command elsewhere.
            errors.append(error)

    def finish() -> T:
        thread.join()
        if errors:
            raise errors.pop()
        return results[0]

    (thread := background_thread("asks the cluster", run)).start()
    return finish
