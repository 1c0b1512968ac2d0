"""The TLS context of a server whose key exists only in memory."""

import os
import ssl

from flurm.portable import syscalls
from flurm.util.tls_socket import server_context


def server_context_from_pem(identity: str) -> ssl.SSLContext:
    """Return a server's context for a certificate and key that must not reach a disk. Linux only. Raises OSError."""
    with os.fdopen(syscalls.memfd_create("identity"), "w") as file:
        file.write(identity)
        file.flush()
        return server_context(f"/proc/self/fd/{file.fileno()}")
