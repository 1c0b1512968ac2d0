"""What a request may look at: the cluster of that moment, who asks, in which release, and the services around it."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

from flurm.bridge import users
from flurm.bridge.federation.contacts import Contact
from flurm.bridge.readable import readable
from flurm.bridge.sackds import Sackds
from flurm.bridge.shown import nodes as show_nodes
from flurm.bridge.shown import stats as show_stats
from flurm.bridge.shown.kept import KeptForms
from flurm.bridge.shown.steps import Names
from flurm.config.configless import ConfigFiles
from flurm.config.records import Config
from flurm.core.records.cluster import Cluster
from flurm.sched.verdict import Verdict
from protocol.auth import Authority
from protocol.auth.identity import TokenIdentity


class HostNames:
    """Names of users and groups as this machine knows them."""

    def user(self, uid: int) -> str | None:
        """The login name of a uid."""
        return users.user_name(uid)

    def group(self, gid: int) -> str | None:
        """The name of a gid."""
        return users.group_name(gid)


_HOST_NAMES = HostNames()


def _no_load(name: str) -> show_nodes.Load | None:
    return None


def _no_reports() -> int:
    return 0


def _no_blob(digest: str) -> bytes:
    raise KeyError(digest)


def _no_store(contents: list[bytes]) -> tuple[list[str], dict[str, bytes]]:
    raise KeyError("no storage is configured for job scripts and environments")


@dataclass(slots=True)
class Context:
    """Everything that answering a request may look at."""

    cluster: Cluster
    version: int
    uid: int
    gid: int
    now_s: int
    config: Config = field(default_factory=Config)
    names: Names = _HOST_NAMES
    loads: show_nodes.Loads = _no_load
    read_blob: Callable[[str], bytes] = _no_blob
    introduce_blobs: Callable[[list[bytes]], tuple[list[str], dict[str, bytes]]] = _no_store
    """Digests of these contents, and those contents by digest that are not stored yet."""
    peer: tuple[str, int] = ("", 0)
    """Where the client is: an address, or the name of a controller's host (`flurm.config.addresses.known_to_all`)."""
    submit_host: str | None = None
    """Where a sibling says that a job was submitted; else `peer` tells."""
    contacts: Mapping[int, Contact] = field(default_factory=dict)
    """How this controller stands with each sibling."""
    counters: show_stats.Counters = field(default_factory=show_stats.Counters)
    kept: KeptForms = field(default_factory=KeptForms)
    verdicts: Mapping[int, Verdict] = field(default_factory=dict)
    """Of the last scheduling pass."""
    started_s: int = 0
    """When this controller took charge."""
    controller_index: int = 0
    sackds: Sackds = field(default_factory=Sackds)
    config_files: ConfigFiles | None = None
    """What is served to those without a slurm.conf; None where the site does not want that."""
    authority: Authority | None = None
    """Who makes tokens of users."""
    told: TokenIdentity | None = None
    """Who asks, by his own machine, where the site goes by that (AuthInfo=use_client_ids)."""
    reports_waiting: Callable[[], int] = _no_reports
    """How many the accounting daemon or database has not taken yet."""
    token: str | None = field(default=None, repr=False)
    """The auth/jwt token that authenticated the request, if any."""

    def told_of(self, uid: int) -> TokenIdentity | None:
        """What the request says of a user: of nobody but who asks."""
        return self.told if uid == self.uid and self.told is not None and self.told.name else None

    def user_name(self, uid: int) -> str | None:
        """The login name of whom a request is for."""
        told = self.told_of(uid)
        return readable(told.name) if told and told.name else users.user_name(uid)
