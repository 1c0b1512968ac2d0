"""Signs webhook requests in the Standard Webhooks format and posts them, using neither redirects nor proxies."""

import base64
import contextlib
import hmac
import os
import stat

from flurm.config.values import WebhookConfig
from flurm.net.http_post import HttpPoster

TIMEOUT_S = 15.0
MIN_SECRET_BYTES, MAX_SECRET_FILE_BYTES = 24, 4096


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


def post_event(poster: HttpPoster, webhook: WebhookConfig, message_id: str, time_s: int, body: bytes) -> int:
    """Post a signed event and return the HTTP status. Raises OSError."""
    headers = sign(read_secrets(webhook.secret_file), message_id, time_s, body)
    return poster.post(webhook.url, body, headers | {"Content-Type": "application/json"}, TIMEOUT_S)
