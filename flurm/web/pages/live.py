"""Live page updates through server-sent events that carry the HTML of changed blocks.

Nothing is queued. A stream renders the current page, sends the differences and pauses. A client that stops reading is
disconnected. The pause grows with the rendering cost and the number of streams, so that all streams together use at
most `MAX_CPU_SHARE` of a CPU.

A connection can go silent without closing, so the browser trusts a page only while heartbeats say that it is current.
"""

import json
import time
from collections import Counter
from collections.abc import AsyncIterator
from http import HTTPStatus

import anyio
import anyio.to_thread
from starlette.responses import StreamingResponse
from starlette.types import Send

from flurm.core import pools
from flurm.web.auth import HttpUser, PersistentRpcError
from flurm.web.pages import render
from flurm.web.pages.from_replica import render_anywhere
from flurm.web.pages.request import PageError, PageRequest

MEDIA_TYPE = "text/event-stream"
MAX_CPU_SHARE = 0.1
MIN_PAUSE_S, POLL_S = 1.0, 0.25
IDLE_REFRESH_S = 10.0
"""The refresh interval while the cluster is unchanged, unless the page module sets `ALWAYS_REFRESH`."""
HEARTBEAT_S = 2.0
LIFETIME_S = 300.0
"""After this time the browser reconnects, and the page's cached data is fetched again."""
SEND_TIMEOUT_S = 30.0
MAX_STREAMS = 128
"""Half of a server's connections. Further clients get one update and reconnect later."""
RETRY_DELAY_MS, OVERLOAD_RETRY_DELAY_MS = 1000, 15_000


class PageEventStream(StreamingResponse):
    """A stream of live updates of one page for one client.

    The events are `user` (the logged-in name), `parts` (changed blocks), `heartbeat` (whether the blocks that were sent
    are current) and `gone` (the page is no longer available).
    """

    def __init__(self, page: PageRequest, name: str) -> None:
        """Prepare server-sent updates of the web UI page `name`, and start their limited lifetime."""
        self._page, self._name = page, name
        self._servers = page.site.system.env.published.http_servers
        self._is_overloaded = self._is_up_to_date = False
        self._deadline_s = time.monotonic() + LIFETIME_S
        self._events = self._generate_events()
        super().__init__(self._events, media_type=MEDIA_TYPE, headers={"X-Accel-Buffering": "no"})

    async def stream_response(self, send: Send) -> None:
        """Send the page's events with a write timeout, counting against the limit on open streams."""

        async def send_text(text: str, *, is_last: bool = False) -> None:
            """Send a piece of the body, raising TimeoutError if the client has stopped reading."""
            with anyio.fail_after(SEND_TIMEOUT_S):
                await send({"type": "http.response.body", "body": text.encode(), "more_body": not is_last})

        async def send_heartbeats() -> None:
            """Keep sending, also while the page waits for its data."""
            while True:
                await anyio.sleep(HEARTBEAT_S)
                await send_text(self._format_heartbeat())

        site, uid = self._page.site, self._page.context.uid
        self._is_overloaded = not pools.admits(MAX_STREAMS, site.streams, uid)
        site.streams[uid] += 1
        try:
            await send({"type": "http.response.start", "status": self.status_code, "headers": self.raw_headers})
            async with anyio.create_task_group() as group:
                group.start_soon(send_heartbeats)
                async for event in self._events:
                    await send_text(event)
                group.cancel_scope.cancel()
            await send_text("", is_last=True)
        except* TimeoutError:
            pass  # The server closes a connection whose response is incomplete.
        finally:
            site.streams -= Counter([uid])

    def _format_heartbeat(self) -> str:
        """Say whether the page is current. A controller without a majority does not know what the others do."""
        return _format_event("heartbeat", self._is_up_to_date and not self._page.site.system.env.published.is_alone)

    async def _generate_events(self) -> AsyncIterator[str]:
        """Yield update events until the stream expires, the page fails or the login ends."""
        page, sent = self._page, dict[str, str]()
        is_overloaded = self._is_overloaded
        yield f"retry: {OVERLOAD_RETRY_DELAY_MS if is_overloaded else RETRY_DELAY_MS}\n" + _format_event(
            "user", render.login_name(page)
        )
        while True:
            page.cost_s = 0.0
            page.refresh_context()
            try:
                await render.gather(page, self._name)
                blocks = await page.compute(lambda: render_anywhere(render.render_blocks, page, self._name))
            except (PageError, PersistentRpcError) as error:
                if isinstance(error, PageError) and error.status != HTTPStatus.SERVICE_UNAVAILABLE:
                    yield _format_event("gone", error.heading)
                else:  # The browser reconnects. Meanwhile, the header may tell the cause.
                    yield _format_event("parts", await page.compute(lambda: render.render_status_blocks(page)))
                return
            changed = {name: html for name, html in blocks.items() if sent.get(name) != html}
            sent, self._is_up_to_date = blocks, True
            yield _format_event("parts", changed) + self._format_heartbeat()
            if is_overloaded or not await self._wait_for_refresh():
                return
            if page.user and not await anyio.to_thread.run_sync(self._is_still_authenticated):
                yield _format_event("user", "")
                return

    async def _wait_for_refresh(self) -> bool:
        """Wait until the page should be rendered again. Return False if the stream should end."""
        page, started_s = self._page, time.monotonic()
        was_alone = page.site.system.env.published.is_alone
        idle_refresh_s = 0.0 if render.should_always_refresh(self._name) else IDLE_REFRESH_S
        while True:
            await anyio.sleep(POLL_S)
            now_s = time.monotonic()
            if self._servers is not None and self._servers.is_stopping:
                return False
            published, waited_s = page.site.system.env.published, now_s - started_s
            has_changed = published.known_cluster is not page.context.cluster or published.is_alone != was_alone
            if has_changed or waited_s >= idle_refresh_s:
                self._is_up_to_date = False
                if waited_s >= max(MIN_PAUSE_S, page.cost_s * page.site.streams.total() / MAX_CPU_SHARE):
                    return now_s < self._deadline_s

    def _is_still_authenticated(self) -> bool:
        """Return whether the credential that opened this event stream is still valid."""
        return HttpUser.try_authenticate(self._page.site.system, self._page.request, self._page.token) is not None


def _format_event(kind: str, data: object) -> str:
    """Format a server-sent event named `kind`, with `data` as JSON."""
    return f"event: {kind}\ndata: {json.dumps(data)}\n\n"
