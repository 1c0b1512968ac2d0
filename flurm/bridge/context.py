"""The context of an RPC: a cluster snapshot, the caller, its protocol version and controller services."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

from flurm.bridge.federation.sibling_status import SiblingStatus
from flurm.bridge.gpus.samples import GpuSampleTable
from flurm.bridge.info import nodes as show_nodes
from flurm.bridge.info import stats as show_stats
from flurm.bridge.info.response_cache import ResponseCache
from flurm.bridge.info.steps import NameResolver
from flurm.bridge.sackds import SackdTable
from flurm.config.configless import ConfigFiles
from flurm.config.records import Config
from flurm.core.outcome import can_modify_job
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job
from flurm.core.users.index import SAME_IDS, HostView
from flurm.raft.records import Configuration, Status
from flurm.sched.results import PendingReason
from flurm.slurm import name_service
from flurm.slurm.sanitize import sanitize_text
from flurm.util.user_names import is_same_user
from protocol.auth import Authenticator
from protocol.auth.identity import Origin, TokenIdentity


class LocalNameResolver:
    """A resolver of user and group names that uses this host's name service."""

    def user(self, uid: int) -> str | None:
        """Return the login name for a uid, or None if it is unknown."""
        return name_service.user_name(uid)

    def group(self, gid: int) -> str | None:
        """Return the group name for a gid, or None if it is unknown."""
        return name_service.group_name(gid)


_LOCAL_NAMES = LocalNameResolver()


def _no_load(name: str) -> show_nodes.NodeLoad | None:
    """Return None for any node. This is the default node load lookup of an RPC context."""
    return None


def _no_queued_events() -> int:
    """Return 0. This is the default accounting queue size of an RPC context."""
    return 0


def _no_blob(digest: str) -> bytes:
    """Raise KeyError. This is the job script and environment reader of a context without storage."""
    raise KeyError(digest)


def _no_store(contents: list[bytes]) -> tuple[list[str], dict[str, bytes]]:
    """Raise KeyError. This is the job script and environment writer of a context without storage."""
    raise KeyError("no storage is configured for job scripts and environments")


@dataclass(slots=True)
class Context:
    """The state and services available to the handler of one RPC."""

    cluster: Cluster
    version: int
    uid: int
    gid: int
    now_s: int
    config: Config = field(default_factory=Config)
    names: NameResolver = _LOCAL_NAMES
    loads: show_nodes.LoadLookup = _no_load
    read_blob: Callable[[str], bytes] = _no_blob
    prepare_blobs: Callable[[list[bytes]], tuple[list[str], dict[str, bytes]]] = _no_store
    """Returns the digests of the given contents and, by digest, the contents that are not stored yet."""
    peer: tuple[str, int] = ("", 0)
    """The client's address, or the name of a controller's host (see `routable_client_host`)."""
    submit_host: str | None = None
    """The submit host reported by a federation sibling. If None, it is derived from `peer`."""
    sibling_status: Mapping[int, SiblingStatus] = field(default_factory=dict)
    """The state of this controller's connection to each federation sibling."""
    counters: show_stats.Counters = field(default_factory=show_stats.Counters)
    response_cache: ResponseCache = field(default_factory=ResponseCache)
    pending_reasons: Mapping[int, PendingReason] = field(default_factory=dict)
    """The pending reasons found by the last scheduling cycle, by job ID."""
    started_s: int = 0
    """The time at which this controller became the active leader."""
    controller_index: int = 0
    sackds: SackdTable = field(default_factory=SackdTable)
    gpu_samples: GpuSampleTable = field(default_factory=GpuSampleTable)
    config_files: ConfigFiles | None = None
    """The files served to hosts without a slurm.conf, or None if configless mode is disabled."""
    members: Configuration | None = None
    """The Raft membership."""
    consensus: Status | None = None
    authority: Authenticator | None = None
    """The issuer of user tokens."""
    caller_name: str | None = None
    """The caller's login name, or None if a user is only a uid (`flurm.util.user_names`)."""
    origin: Origin | None = None
    host_view: HostView = SAME_IDS
    """The caller's host and its ids. Only FLURM's own messages need them: see `flurm.bridge.host_ids` for Slurm's."""
    client_identity: TokenIdentity | None = None
    """The caller's identity as reported by its own host. Set only with AuthInfo=use_client_ids."""
    accounting_queue_size: Callable[[], int] = _no_queued_events
    """Returns the number of events that the accounting daemon or database has not accepted yet."""
    token: str | None = field(default=None, repr=False)
    """The auth/jwt token that authenticated the request, if any."""
    accepts_job_export: bool = False
    """Whether a long job listing may be a `flurm.bridge.info.job_export`. Only for this controller's HTTP server."""

    def is_caller(self, uid: int, user_name: str | None) -> bool:
        """Return whether a record with this owner is the caller's, and not that of another user with the same uid."""
        return uid == self.uid and is_same_user(user_name, self.caller_name)

    def owns(self, job: Job) -> bool:
        """Return whether a job is the caller's."""
        return job.spec.user_id == self.uid and is_same_user(job.spec.user_name, self.caller_name)

    def shares_uid_with_owner(self, job: Job) -> bool:
        """Return whether a job belongs to another user who has or had the caller's uid."""
        return job.spec.user_id == self.uid and not self.owns(job)

    def may_modify(self, job: Job) -> bool:
        """Return whether the caller is a job's owner, an operator or a coordinator of its account."""
        return can_modify_job(self.cluster, job, self.uid) and not self.shares_uid_with_owner(job)

    def client_identity_for(self, uid: int) -> TokenIdentity | None:
        """Return the identity that the caller's host reported (use_client_ids) if `uid` is the caller's.

        Returns None for any other user, or if no identity was reported.
        """
        return (
            self.client_identity
            if uid == self.uid and self.client_identity is not None and self.client_identity.name
            else None
        )

    def user_name(self, uid: int) -> str | None:
        """Return the login name for a uid, preferring the client-supplied identity to a local lookup."""
        if uid == self.uid and self.caller_name:
            return self.caller_name
        identity = self.client_identity_for(uid)
        return sanitize_text(identity.name) if identity and identity.name else name_service.user_name(uid)
