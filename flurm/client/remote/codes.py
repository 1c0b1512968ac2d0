"""One-time login codes, and the requests that manage them and the credentials that they become.

A code is the fingerprint of the cluster's CA followed by a secret, in base 32. With the fingerprint, a client can
recognize the cluster before it reveals the secret, although no public CA has certified the gateway.
"""

import base64
import hashlib
import re
import secrets

from flurm.client.errors import CommandError
from flurm.client.extensions import SendRequest, ask
from flurm.net.gateway_client import split_certificates
from protocol.personal_credentials import IssueRequest, digest_of

FINGERPRINT_BYTES, SECRET_BYTES = 16, 14
_CODE = re.compile(r"[a-z2-7]{48}")


def issue_code(send_request: SendRequest, authority: str, user: str | None = None) -> str:
    """Return a new code for the sender or for `user`, which pins the first CA in the PEM text `authority`.

    Raises CommandError, and propagates errors from `send_request`.
    """
    if not (certificates := split_certificates(authority)):
        raise CommandError("the cluster has no CA certificate for the code to pin")
    raw = _fingerprint(next(iter(certificates))) + secrets.token_bytes(SECRET_BYTES)
    code = base64.b32encode(raw).decode().lower()
    ask(send_request, IssueRequest(digest_of(code), user))
    return code


def normalize_code(text: str) -> str:
    """Return a pasted code without white space. Raises CommandError if it is not a code."""
    if not _CODE.fullmatch(code := "".join(text.split()).lower()):
        raise CommandError("this is not a login code, which has 48 letters and digits; copy all of it")
    return code


def find_pinned(code: str, authorities: str) -> str | None:
    """Return the certificate in a PEM text that a code pins, or None."""
    fingerprint = base64.b32decode(code.upper())[:FINGERPRINT_BYTES]
    return next((pem for der, pem in split_certificates(authorities).items() if _fingerprint(der) == fingerprint), None)


def _fingerprint(certificate: bytes) -> bytes:
    return hashlib.sha256(certificate).digest()[:FINGERPRINT_BYTES]
