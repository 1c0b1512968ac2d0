"""What browsers are told of every answer: show it as what it says it is, take nothing from elsewhere, keep no copy.

What users write is escaped in the pages; were that forgotten somewhere, no browser would run it all the same, since
the only script that counts is a file of the controller's. No other site may frame a page or learn its address.
"""

from __future__ import annotations

from typing import Any

__all__ = ["HEADERS", "Careful"]

HEADERS = {
    "Content-Security-Policy": "default-src 'none'; script-src 'self'; style-src 'self' 'unsafe-inline'; "
    "img-src 'self'; connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'",
    "X-Content-Type-Options": "nosniff",
    "X-Frame-Options": "DENY",
    "Cross-Origin-Resource-Policy": "same-origin",
    "Referrer-Policy": "same-origin",  # with none at all, browsers would not say where a form comes from either
    "Cache-Control": "no-store",
}
_RAW = [(name.lower().encode(), value.encode()) for name, value in HEADERS.items()]


class Careful:
    """An application whose answers have these headers, but for those that they set themselves."""

    def __init__(self, app: Any) -> None:
        self._app = app

    async def __call__(self, scope: Any, receive: Any, send: Any) -> None:
        async def with_headers(message: Any) -> None:
            if message["type"] == "http.response.start":
                own = list(message.get("headers", ()))
                named = {name for name, _ in own}
                message["headers"] = [*own, *(each for each in _RAW if each[0] not in named)]
            await send(message)

        await self._app(scope, receive, with_headers)
