"""Asks whether a controller has the data that Raft does not replicate: accounting history and code snapshots."""

from pathlib import Path

from flurm.controller.accounting.embedded import EmbeddedBackend
from flurm.controller.environment import ControllerSystem
from flurm.controller.peers import PeerError, Responder
from flurm.storage import code_backup
from flurm.storage.code_store import open_store
from flurm.storage.errors import StorageError
from flurm.util.threads import background_thread
from flurm.util.throttle import throttled

CALL = "missing data"
"""The peer call kind. The reply is the text of `describe_missing`."""
TIMEOUT_S = 15.0


def ask(system: ControllerSystem, member: str) -> str:
    """Return what a controller still lacks, or why that is unknown. An empty string means that it has everything."""
    if member == system.env.config.member_name or system.env.peers is None:
        return describe_missing(system)
    try:
        return system.env.peers.call(member, CALL, b"", TIMEOUT_S).decode()
    except PeerError as error:
        return error.reason


def serve(system: ControllerSystem, respond: Responder) -> None:
    """Answer another controller from a background thread."""
    background_thread(
        "checks the copies of the history and the code snapshots", lambda: respond(describe_missing(system).encode())
    ).start()


def describe_missing(system: ControllerSystem) -> str:
    """Copy missing history from the other controllers, and return what this one still lacks."""
    env, published = system.env, system.env.published
    if not (published.has_live_version and published.consensus and published.applied.term == published.consensus.term):
        return "the controller is applying the log"
    if isinstance(env.accounts, EmbeddedBackend) and (problem := env.accounts.flush()):
        return problem
    with throttled():
        needed = code_backup.needed_snapshots(published.cluster, None)
    for uid, digests in needed.items():
        try:
            with open_store(Path(env.config.state_dir), uid) as store:
                for digest in digests:
                    store.read_packed_manifest(digest)
        except StorageError as error:
            return f"a code snapshot of uid {uid} has not been copied: {error}"
    return ""
