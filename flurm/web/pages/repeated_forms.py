"""Executing a form once, however often the browser sends it.

Each document gives its forms a random ID. That ID, the user and the form's content make a key. Repetitions that reach
this server share the first one's response. For those that reach another controller, the key becomes the ID of the
form's requests, which the replicated state executes once (`flurm.core.request_dedup`).
"""

import asyncio
import hashlib
from collections import OrderedDict
from collections.abc import Callable, Coroutine
from http import HTTPStatus
from typing import Any

from starlette.responses import Response

ID_FIELD = "form-id"
MAX_FORMS, MAX_KEPT_BYTES = 256, 64 << 10


def form_key(uid: int, url: str, fields: list[tuple[str, str]]) -> str:
    """Return the key of a posted form."""
    return f"web/{uid}/{hashlib.sha256(repr((url, fields)).encode()).hexdigest()[:32]}"


class RecentForms:
    """The responses to the latest forms. Use it from one event loop."""

    def __init__(self) -> None:
        """Start without any form."""
        self._tasks: OrderedDict[str, asyncio.Task[Response]] = OrderedDict()

    async def run_once(self, key: str, handle: Callable[[], Coroutine[Any, Any, Response]]) -> Response:
        """Return the response to the first form with this key."""
        if (task := self._tasks.get(key)) is None:
            task = self._tasks[key] = asyncio.create_task(handle())
            task.add_done_callback(lambda done: _should_keep(done) or self._tasks.pop(key, None))
            if len(self._tasks) > MAX_FORMS:
                self._tasks.popitem(last=False)
        # A second click closes the first one's connection, which cancels its request.
        return await asyncio.shield(task)


def _should_keep(task: asyncio.Task[Response]) -> bool:
    """Return whether a repetition gets this response. After a temporary failure, it is executed again."""
    if task.cancelled() or task.exception():
        return False
    return task.result().status_code < HTTPStatus.INTERNAL_SERVER_ERROR and len(task.result().body) <= MAX_KEPT_BYTES
