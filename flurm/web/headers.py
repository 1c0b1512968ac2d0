"""Security headers that forbid MIME sniffing, external resources, caching, framing and cross-site referrers.

User-supplied text is escaped in the pages. As a second defense, browsers may run only script files that the controller
serves.
"""

from typing import Any

HEADERS = {
    "Content-Security-Policy": "default-src 'none'; script-src 'self'; style-src 'self' 'unsafe-inline'; "
    "img-src 'self'; connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'",
    "X-Content-Type-Options": "nosniff",
    "X-Frame-Options": "DENY",
    "Cross-Origin-Resource-Policy": "same-origin",
    "Referrer-Policy": "same-origin",  # With no-referrer, browsers would also hide a form's origin.
    "Cache-Control": "no-store",
}
_RAW = [(name.lower().encode(), value.encode()) for name, value in HEADERS.items()]


class SecurityHeadersMiddleware:
    """ASGI middleware that adds missing security headers, such as Content-Security-Policy."""

    def __init__(self, app: Any) -> None:
        """Wrap the ASGI application whose responses get the security headers."""
        self._app = app

    async def __call__(self, scope: Any, receive: Any, send: Any) -> None:
        """Run the wrapped ASGI application, adding missing security headers to its response."""

        async def send_with_headers(message: Any) -> None:
            """Send an ASGI message, adding missing security headers if it starts a response."""
            if message["type"] == "http.response.start":
                existing = list(message.get("headers", ()))
                names = {name for name, _ in existing}
                message["headers"] = [*existing, *(header for header in _RAW if header[0] not in names)]
            await send(message)

        await self._app(scope, receive, send_with_headers)
