"""HTTP requests to servers outside the cluster, such as webhook receivers and trace collectors."""

from collections.abc import Mapping
from functools import cached_property
from typing import TYPE_CHECKING
from urllib.parse import unquote

from flurm import __version__

if TYPE_CHECKING:
    import urllib3


MAX_RESPONSE_BYTES = 64 << 10


class HttpPoster:
    """A thread-safe client that keeps its connections open and follows no redirect."""

    def __init__(self, proxy_url: str | None = None) -> None:
        """Prepare to connect directly, or through a proxy."""
        self._proxy_url = proxy_url

    @cached_property
    def _pool(self) -> urllib3.PoolManager:
        import urllib3  # Most controllers never need it, and it takes 27 ms to import.

        if self._proxy_url is None:
            return urllib3.PoolManager(maxsize=2)
        login = unquote(urllib3.util.parse_url(self._proxy_url).auth or "")
        return urllib3.ProxyManager(self._proxy_url, proxy_headers=urllib3.make_headers(proxy_basic_auth=login or None))

    def post(self, url: str, body: bytes, headers: Mapping[str, str], timeout_s: float) -> int:
        """POST a body and return the HTTP status.

        Raises OSError, whose message never quotes the URL or the response, or ValueError for an invalid header.
        """
        import urllib3

        headers = {"User-Agent": f"FLURM/{__version__}", **headers}
        try:
            response = self._pool.request(
                "POST", url, body=body, headers=headers, timeout=timeout_s, retries=False, preload_content=False
            )
            if response.length_remaining is not None and response.length_remaining <= MAX_RESPONSE_BYTES:
                response.read(decode_content=False)
            else:
                response.close()
            response.release_conn()
        except urllib3.exceptions.HTTPError as error:
            causes = (cause for cause in (error.__cause__, *error.args) if isinstance(cause, OSError))
            raise next(causes, OSError(f"the HTTP request failed ({type(error).__name__})")) from None
        return response.status
