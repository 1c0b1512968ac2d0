"""The unpacker's client of the cluster. The node's daemon issues its credentials, and may restart meanwhile."""

import os
import time
from collections.abc import Callable
from functools import cache, partial
from pathlib import Path

from flurm.client.connection import ControllerClient, client_from_config, find_cluster
from flurm.client.errors import NotConfiguredError
from flurm.client.munge_socket import MungeSocketSigner
from flurm.config.errors import ConfigError
from protocol.auth.munge import ANY

DAEMON_TIMEOUT_S, RETRY_DELAY_S = 600.0, 0.5


class _WaitingSigner(MungeSocketSigner, frozen=True):
    def seal(self, payload: bytes, now_s: float, restrict_uid: int = ANY) -> str:
        return _await_daemon(partial(MungeSocketSigner.seal, self, payload, now_s, restrict_uid))


@cache
def connect() -> ControllerClient:
    """Return a client that waits for this host's daemon whenever that is away. Raises NotConfiguredError."""
    try:
        config = find_cluster()
    except ConfigError as error:
        raise NotConfiguredError(str(error)) from error
    if not (config.host_role or os.access(Path(config.state_dir, "raft"), os.F_OK)):  # The site runs munged.
        return client_from_config(config)
    client = _await_daemon(partial(client_from_config, config))
    if isinstance(signer := client.signer, MungeSocketSigner):
        client.signer = _WaitingSigner.from_socket(signer.path, signer.uid, signer.gid)
    return client


def _await_daemon[T](attempt: Callable[[], T]) -> T:
    deadline_s = time.monotonic() + DAEMON_TIMEOUT_S
    while True:
        try:
            return attempt()
        except NotConfiguredError:
            if time.monotonic() > deadline_s:
                raise
        time.sleep(RETRY_DELAY_S)
