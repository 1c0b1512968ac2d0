"""A page that stays current: server-sent events, each with the HTML of a part that has changed.

Nothing is queued for a browser. Its stream draws the page as it is now, sends what differs, and pauses; one that does
not read gets nothing more, and is dropped. The pause grows with what the drawing has cost and with the number of
streams, so that all of them together take no more than SHARE of a processor, however long the queue.
"""

from __future__ import annotations

import json
import time
from collections import Counter
from collections.abc import AsyncIterator
from http import HTTPStatus

import anyio
import anyio.to_thread
from starlette.responses import StreamingResponse
from starlette.types import Message, Send

from flurm.core import pools
from flurm.web.asking import Asker, TurnedDown
from flurm.web.pages import drawing
from flurm.web.pages.visit import Trouble, Visit

__all__ = ["MEDIA_TYPE", "Stream"]

MEDIA_TYPE = "text/event-stream"
SHARE = 0.1
SHORTEST_PAUSE_S, STEP_S = 1.0, 0.25
QUIET_S = 10.0
"""So long a page is not drawn again where nothing happens in the cluster, unless its module says `IS_RESTLESS`."""
LIFE_S = 300.0
"""Then the browser connects again, and what was gathered for him is asked for anew."""
PATIENCE_S = 30.0
MOST_STREAMS = 128
"""Half of a server's connections. Whoever comes then is sent the page once, and told to come again."""
AGAIN_MS, CROWDED_AGAIN_MS = 1000, 15_000


class Stream(StreamingResponse):
    """Of one page for one visitor. Events: `user`, whose login it goes by; `parts`; `gone`, where the page is."""

    def __init__(self, visit: Visit, name: str) -> None:
        self._visit, self._name = visit, name
        self._servers = visit.site.system.env.published.http_servers
        self._is_crowded = False
        self._ends_s = time.monotonic() + LIFE_S
        super().__init__(self._events(), media_type=MEDIA_TYPE, headers={"X-Accel-Buffering": "no"})

    async def stream_response(self, send: Send) -> None:
        async def in_time(message: Message) -> None:
            with anyio.fail_after(PATIENCE_S):
                await send(message)

        site, uid = self._visit.site, self._visit.context.uid
        self._is_crowded = not pools.admits(MOST_STREAMS, site.streams, uid)
        site.streams[uid] += 1
        try:
            await super().stream_response(in_time)
        except TimeoutError:
            return  # the server closes a connection whose answer is not complete
        finally:
            site.streams -= Counter([uid])

    async def _events(self) -> AsyncIterator[str]:
        visit, sent = self._visit, dict[str, str]()
        is_crowded = self._is_crowded
        yield f"retry: {CROWDED_AGAIN_MS if is_crowded else AGAIN_MS}\n" + _event("user", drawing.user_of(visit))
        while True:
            visit.cost_s = 0.0
            visit.look_again()
            try:
                await drawing.gather(visit, self._name)
                parts = await visit.work(lambda: drawing.parts(visit, self._name))
            except Trouble as trouble:
                if trouble.status != HTTPStatus.SERVICE_UNAVAILABLE:  # that passes, and the browser comes again
                    yield _event("gone", trouble.heading)
                return
            except TurnedDown:  # the browser comes again
                return
            changed = {name: html for name, html in parts.items() if sent.get(name) != html}
            sent = parts
            yield _event("parts", changed)
            if is_crowded or not await self._pause():
                return
            if visit.asker and not await anyio.to_thread.run_sync(self._is_still_known):
                yield _event("user", "")
                return

    async def _pause(self) -> bool:
        """Wait until the page is to be drawn again; False where the stream is to end."""
        visit, began_s = self._visit, time.monotonic()
        quiet_s = 0.0 if drawing.is_restless(self._name) else QUIET_S
        while True:
            await anyio.sleep(STEP_S)
            now_s = time.monotonic()
            if self._servers is not None and self._servers.is_ending:
                return False
            if now_s - began_s < max(SHORTEST_PAUSE_S, visit.cost_s * visit.site.streams.total() / SHARE):
                continue
            has_changed = visit.site.system.env.published.known_cluster is not visit.context.cluster
            if has_changed or now_s - began_s >= quiet_s:
                return now_s < self._ends_s

    def _is_still_known(self) -> bool:
        return Asker.known(self._visit.site.system, self._visit.request, self._visit.token) is not None


def _event(kind: str, data: object) -> str:
    return f"event: {kind}\ndata: {json.dumps(data)}\n\n"
