"""Signs webhook requests in the Standard Webhooks format and posts them, using neither redirects nor proxies."""

from __future__ import annotations

import base64
import contextlib
import hmac
import http.client
import os
import stat
from urllib.parse import urlsplit

from flurm import __version__
from flurm.config.values import WebhookConfig

TIMEOUT_S = 15.0
MIN_SECRET_BYTES, MAX_SECRET_FILE_BYTES = 24, 4096
MAX_RESPONSE_BYTES = 64 << 10


def read_private_file(path: str, key: str) -> bytes:
    """Return the start of the file that the setting `key` names. Raises OSError, also if all users may read it."""
    try:
        with open(path, "rb", opener=lambda name, flags: os.open(name, flags | os.O_NONBLOCK)) as file:
            mode = os.fstat(file.fileno()).st_mode
            content = file.read(MAX_SECRET_FILE_BYTES + 1) if stat.S_ISREG(mode) else b""
    except OSError as error:
        raise OSError(f"cannot read {key} {path}: {error.strerror}") from None
    if mode & stat.S_IRWXO:
        raise OSError(f"{key} is open to all users; run `chmod o= {path}`")
    return content


def read_secrets(path: str) -> list[bytes]:
    """Return the keys in a secret file, which has one per line. Raises an OSError that never quotes the content."""
    content = read_private_file(path, "secret_file")
    with contextlib.suppress(ValueError):
        lines = content.decode("utf-8-sig").split()
        keys = [base64.b64decode(line.removeprefix("whsec_"), validate=True) for line in lines]
        if keys and min(map(len, keys)) >= MIN_SECRET_BYTES and len(content) <= MAX_SECRET_FILE_BYTES:
            return keys
    raise OSError(f"secret_file {path} is invalid: expected whsec_ and at least {MIN_SECRET_BYTES} bytes in base64")


def sign(keys: list[bytes], message_id: str, time_s: int, body: bytes) -> dict[str, str]:
    """Return the Standard Webhooks headers of a request, with one signature per key."""
    digests = (hmac.digest(key, f"{message_id}.{time_s}.".encode() + body, "sha256") for key in keys)
    return {
        "webhook-id": message_id,
        "webhook-timestamp": str(time_s),
        "webhook-signature": " ".join(f"v1,{base64.b64encode(digest).decode()}" for digest in digests),
    }


class Transport:
    """One thread's HTTP connection to an endpoint. It reconnects when needed."""

    def __init__(self) -> None:
        """Start without a connection."""
        self._url = ""
        self._connection: http.client.HTTPConnection | None = None

    def post(self, webhook: WebhookConfig, message_id: str, time_s: int, body: bytes) -> int:
        """Post a signed event and return the HTTP status. Raises OSError."""
        url = urlsplit(webhook.url)
        try:
            headers = sign(read_secrets(webhook.secret_file), message_id, time_s, body)
            headers |= {"Content-Type": "application/json", "User-Agent": f"FLURM/{__version__}"}
            if self._connection is None or self._url != webhook.url:
                self.disconnect()
                connect = http.client.HTTPSConnection if url.scheme == "https" else http.client.HTTPConnection
                self._url, self._connection = webhook.url, connect(url.netloc, timeout=TIMEOUT_S)
            self._connection.request("POST", url.path or "/", body, headers)
            with self._connection.getresponse() as response:
                if response.length is None or response.length > MAX_RESPONSE_BYTES:
                    self.disconnect()
                else:
                    response.read()
                return response.status
        except OSError:  # A certificate error is also a ValueError.
            raise
        except (http.client.HTTPException, ValueError) as error:  # The message may quote the endpoint's response.
            raise OSError(f"the HTTP request failed ({type(error).__name__})") from error

    def disconnect(self) -> None:
        """Close the socket, as is necessary after an error."""
        if self._connection is not None:
            self._connection.close()
