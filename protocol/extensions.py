"""The table of FLURM's own requests to controllers and nodes, with the encoding, reply and permission of each.

They travel as REQUEST_FORWARD_DATA to an address below /dev/null, which cannot be a socket, so Slurm's daemons reject
them. The dispatch of both daemons, the gateway's allow-list and docs/reference/rpcs.md are derived from the table.
Requests on the controller's control socket are in `protocol.admin_requests`.

A request without arguments in its address is sent as JSON data, or with no data if it has no fields. In a request with
such arguments, only the field `data` is sent as data. Addresses and encodings are shared with the previous release.
"""

import enum
import re
from typing import Annotated, Any, NamedTuple, cast, get_args

import msgspec

from protocol import data_sets, directory_cleanup, job_copies, notifications, pauses, personal_credentials
from protocol.constants import MessageType
from protocol.curves import ReadCurves, ReadEvents
from protocol.errors import DecodeError
from protocol.gateway import GatewayLocation
from protocol.gpu_samples import GpuInfo, GpuReport
from protocol.host_accounts import MAX_REPORT_BYTES, AccountReport
from protocol.job_files import ReadJobFiles
from protocol.job_output import JobOutputRequest
from protocol.job_waits import AwaitJob, AwaitOutput
from protocol.leases import LeaseRequest
from protocol.messages.job_info import BatchScript, JobInfoResponse
from protocol.messages.launch import ForwardData
from protocol.messages.replies import ReturnCodeText
from protocol.node_health import HealthChecks, HealthReport
from protocol.quotas import QuotaRequest, QuotaStatus
from protocol.read_batch import ReadBatch
from protocol.request import Request, reply_type
from protocol.run_messages import RunReport, TimeLeft
from protocol.schema import Record
from protocol.work_directories import MAX_HOMES, MAX_PATH_CHARS, MAX_WORDS

PREFIX = "/dev/null/flurm-"
SLOW_TIMEOUT_S = 30.0
"""How long a node has for a request that works on files."""
_NAME = re.compile(PREFIX + r"[a-z]+(/|\Z)")
_Path = Annotated[str, msgspec.Meta(max_length=MAX_PATH_CHARS)]


class ListGpus(msgspec.Struct, Request[list[GpuInfo]]):
    """A request for the GPUs that the caller may see."""


class ListQuotas(msgspec.Struct, Request[list[QuotaStatus]]):
    """A request for the quotas that the caller may see."""


class LocateGateways(msgspec.Struct, Request[GatewayLocation]):
    """A request for the addresses and CA of the gateways."""


class FaultTolerance(msgspec.Struct):
    """How many more controllers may fail, and which of the voting ones are down or cannot store changes."""

    failures: int
    voters: tuple[str, ...]
    failed: tuple[str, ...]


class GetFaultTolerance(msgspec.Struct, Request[FaultTolerance]):
    """A request for the leader's view of the controllers."""


class MayConvertFiles(msgspec.Struct, Request[bool]):
    """The question of a node of release 0.5.0 whether it may convert the files of 0.4.0. The answer is always yes."""


class GetJobRuns(msgspec.Struct, Request[BatchScript]):
    """A request for the runs of a job or of an array's tasks. `flurm.slurm.run_records` decodes the reply."""

    job_id: int
    whole_array: bool = False


class GetRetainedJob(msgspec.Struct, Request[JobInfoResponse]):
    """A request for the records of a purged job, array or heterogeneous job that `job_retention` keeps."""

    job_id: int


class NamedJobs(msgspec.Struct):
    """The highest IDs among the controller's jobs of one name. An array or a heterogeneous job counts as one job."""

    unfinished: list[int]
    finished: list[int]


class FindNamedJobs(msgspec.Struct, Request[NamedJobs]):
    """A request for the caller's own jobs with exactly this name."""

    name: str


class LoginAudit(msgspec.Struct, Request[None]):
    """A controller's report to the leader that an identity provider's user `subject` has logged in as `uid`."""

    uid: Annotated[int, msgspec.Meta(ge=0, le=0xFFFFFFFF)]
    issuer: str
    subject: str


class Logout(msgspec.Struct, Request[None]):
    """A request to revoke a token of the caller, identified by its issue time (0 if it has none) and expiry time."""

    issued_s: int
    expires_s: int


class PromptRenewal(msgspec.Struct, Request[None]):
    """The leader's request that a node renew its leases at once."""


class OpenTunnel(msgspec.Struct, Request[None]):
    """A gateway's request to pass its connection to a job. `data` is the JSON of a `protocol.tunnels.TunnelRequest`."""

    job_id: int
    has_script: bool
    data: bytes


class CopyFiles(msgspec.Struct, Request[bytes]):
    """A `flurm.trees.messages.DirectoryRequest` on a job's directory, by default its working directory."""

    job_id: int
    directory_name: str
    data: bytes = b""


class StoredCopy(msgspec.Struct, Request[bytes]):
    """A `flurm.trees.messages.StoreRequest` on a copy that the node holds."""

    name: str
    data: bytes = b""


class CopiedOutput(msgspec.Struct, Request[bytes]):
    """A request to read or extend the copies of the output of another node's jobs (`flurm.node.copies.service`)."""

    origin: str
    data: bytes = b""


class CleanDirectories(msgspec.Struct, Request[directory_cleanup.Reply]):
    """A request to list or delete a user's job directories on a node."""

    uid: int
    data: directory_cleanup.Request


class Sighting(msgspec.Struct, frozen=True):
    """A user's view of a path on one host."""

    view: str = ""
    """Empty if the user cannot enter a directory there."""
    is_needed: bool = True
    """False if it is the user's home directory, and none of the request's words names a file there."""


class LookAtDirectory(msgspec.Struct, Request[Sighting]):
    """A request to a node to examine a path as the sender. `homes` are the sender's home directories on all hosts."""

    path: _Path
    words: Annotated[tuple[_Path, ...], msgspec.Meta(max_length=MAX_WORDS)] | None = None
    homes: Annotated[tuple[_Path, ...], msgspec.Meta(max_length=MAX_HOMES)] = ()


class LookAtOwnDirectory(msgspec.Struct, Request[Sighting]):
    """A request to the receiving controller, which need not lead, to examine a path on its host as the sender."""

    look: LookAtDirectory


class Callers(enum.Enum):
    """The callers who may send a request. The receiving daemon maps each member to one of its own permissions."""

    ANY_USER = enum.auto()
    JOB_VIEWERS = enum.auto()
    NODE_VIEWERS = enum.auto()
    OWNER = enum.auto()
    ADMINISTRATORS = enum.auto()
    DAEMONS = enum.auto()
    CONTROLLERS = enum.auto()


class Argument(NamedTuple):
    """A field that travels in the address. For a bool, `pattern` is a word that is present if the field is true."""

    field: str
    pattern: str = "[0-9]{1,10}"
    kind: type = int

    def regex(self) -> str:
        """Return the expression that matches this part of an address, with one group for the value."""
        return f"(/{self.pattern})?" if self.kind is bool else f"/({self.pattern})"

    def format(self, request: object) -> str:
        """Return this part of a request's address."""
        value = getattr(request, self.field)
        if self.kind is bool:
            return f"/{self.pattern}" if value else ""
        return f"/{value}"


class Extension(NamedTuple):
    """One row of the table. `request` is a class, or a union of classes that have tags."""

    request: Any
    name: str
    callers: Callers
    purpose: str
    arguments: tuple[Argument, ...] = ()
    is_relayed: bool = False
    """Whether the gateway accepts it from outside the cluster."""
    is_slow: bool = False
    """Whether it may take `SLOW_TIMEOUT_S`."""
    is_waiting: bool = False
    """Whether it mostly waits for a change, and so must not take the place of the caller's other requests."""
    max_json_bytes: int = 1 << 20

    @property
    def address(self) -> str:
        """The address up to its arguments, including their slash."""
        return f"{PREFIX}{self.name}/" if self.arguments else PREFIX + self.name


def _by_address(*rows: Extension) -> dict[str, Extension]:
    return {row.address: row for row in rows}


_JOB_ID = Argument("job_id")
_VERSION_ID = Argument("id", data_sets.ID_PATTERN, str)
_MAX_USER_JSON_BYTES = 32 << 10

TO_CONTROLLER = _by_address(
    Extension(HealthReport, "health", Callers.DAEMONS, "Get a node's health checks, or report a result"),
    Extension(AccountReport, "accounts", Callers.DAEMONS, "Report a host's accounts", max_json_bytes=MAX_REPORT_BYTES),
    Extension(GpuReport, "gpusamples", Callers.DAEMONS, "Report the use of a node's GPUs"),
    Extension(ListGpus, "gpus", Callers.NODE_VIEWERS, "List the GPUs with their jobs and use", is_relayed=True),
    Extension(LeaseRequest, "lease", Callers.DAEMONS, "Renew the leases of a node's fenced runs",
        max_json_bytes=16 << 20),
    Extension(RunReport, "run", Callers.DAEMONS, "Get a run's time left, or report on the run"),
    Extension(GetJobRuns, "runs", Callers.OWNER, "Get a job's run history",
        (_JOB_ID, Argument("whole_array", "array", bool)), is_relayed=True),
    Extension(GetRetainedJob, "retained", Callers.JOB_VIEWERS, "Get the records of a purged job",
        (_JOB_ID,), is_relayed=True),
    Extension(FindNamedJobs, "named", Callers.ANY_USER, "Find the caller's jobs of one name",
        is_relayed=True, max_json_bytes=_MAX_USER_JSON_BYTES),
    Extension(AwaitJob, "await", Callers.JOB_VIEWERS, "Get a job's records once it has started or ended",
        is_relayed=True, is_waiting=True, max_json_bytes=_MAX_USER_JSON_BYTES),
    Extension(pauses.Pause, "pause", Callers.OWNER, "Stop a job after a grace time, and hold it", is_relayed=True),
    Extension(pauses.Continue, "continue", Callers.OWNER, "Let a paused job run again", is_relayed=True),
    Extension(pauses.Drain, "drain", Callers.ADMINISTRATORS, "Drain nodes, move their jobs and reboot them",
        is_relayed=True),
    Extension(job_copies.FindHolders, "holders", Callers.NODE_VIEWERS, "List the nodes for a node's copies",
        is_relayed=True, max_json_bytes=_MAX_USER_JSON_BYTES),
    Extension(job_copies.CopyReport, "copied", Callers.DAEMONS, "Report the copies of a node's jobs"),
    Extension(job_copies.GetJobCopies, "copies", Callers.OWNER, "Get the places of a job's directories",
        (_JOB_ID,), is_relayed=True),
    Extension(job_copies.CountSingleCopies, "singlecopies", Callers.NODE_VIEWERS, "Count the jobs with only one copy",
        is_relayed=True),
    Extension(ListQuotas, "quotas", Callers.ANY_USER, "Get quotas and their use", is_relayed=True),
    Extension(QuotaRequest, "setquota", Callers.ADMINISTRATORS, "Change a quota"),
    Extension(LoginAudit, "login", Callers.CONTROLLERS, "Audit an OpenID Connect login"),
    Extension(notifications.NotifyRequest, "notify", Callers.ANY_USER, "Manage the caller's notification destinations",
        is_relayed=True, max_json_bytes=_MAX_USER_JSON_BYTES),
    Extension(data_sets.DataRequest, "data", Callers.ANY_USER, "List, add or remove the caller's data sets",
        is_relayed=True, max_json_bytes=_MAX_USER_JSON_BYTES),
    Extension(data_sets.ListFullDisks, "fulldisks", Callers.NODE_VIEWERS, "List the nodes with a full disk",
        is_relayed=True),
    Extension(data_sets.ListDamagedDisks, "damageddisks", Callers.NODE_VIEWERS, "List the nodes with a damaged disk",
        is_relayed=True),
    Extension(data_sets.ListLeftovers, "leftovers", Callers.NODE_VIEWERS, "List what ended jobs have left in /dev/shm",
        is_relayed=True),
    Extension(data_sets.ReportDamagedSnapshots, "damagedcode", Callers.DAEMONS, "Report a controller's damaged disk"),
    Extension(data_sets.StorageRequest, "storage", Callers.DAEMONS, "Report a node's data sets, and get its orders",
        max_json_bytes=16 << 20),
    Extension(MayConvertFiles, "convert", Callers.DAEMONS, "Ask whether a node may convert its stored files"),
    Extension(LookAtOwnDirectory, "look", Callers.ANY_USER, "Identify a directory on this controller, as the caller"),
    Extension(LocateGateways, "gateway", Callers.ANY_USER, "Get the gateways' addresses and CA"),
    Extension(GetFaultTolerance, "tolerance", Callers.ANY_USER, "Get how many controllers may fail", is_relayed=True),
    Extension(personal_credentials.IssueRequest, "code", Callers.ANY_USER, "Issue a one-time login code",
        max_json_bytes=_MAX_USER_JSON_BYTES),
    Extension(personal_credentials.RedeemRequest, "redeem", Callers.CONTROLLERS, "Exchange a code for a credential"),
    Extension(personal_credentials.ManageRequest, "credentials", Callers.ANY_USER,
        "List or revoke personal credentials", is_relayed=True, max_json_bytes=_MAX_USER_JSON_BYTES),
    Extension(Logout, "logout", Callers.ANY_USER, "End one of the caller's own web UI sessions",
        (Argument("issued_s", "[0-9]{1,16}"), Argument("expires_s", "[0-9]{1,16}"))),
)  # fmt: skip
TO_NODE = _by_address(
    Extension(HealthChecks, "health", Callers.CONTROLLERS, "Start the built-in health checks"),
    Extension(PromptRenewal, "lease", Callers.DAEMONS, "Make the node renew its leases now"),
    # Their handlers check the owner's name, unless the version is shared.
    Extension(data_sets.UseDataCopy, "data", Callers.ANY_USER, "Upload or download a version of a data set",
        (_VERSION_ID,), is_relayed=True, is_slow=True),
    Extension(data_sets.CacheData, "cache", Callers.ANY_USER, "Fetch a data set for a job of the node",
        (_VERSION_ID,), is_relayed=True, is_slow=True),
    Extension(LookAtDirectory, "look", Callers.ANY_USER, "Identify a job's working directory, as the caller"),
    Extension(pauses.StartsAtBoot, "startsatboot", Callers.CONTROLLERS, "Ask whether a service starts the daemon"),
    Extension(TimeLeft, "run", Callers.CONTROLLERS, "Update a run's time left"),
    Extension(JobOutputRequest, "output", Callers.OWNER, "Read a job's output or resource usage",
        (_JOB_ID, Argument("stream", "stdout|stderr|usage|pulls", str), Argument("offset", "[0-9]{1,18}"),
            Argument("for_third_party", "third-party", bool), Argument("for_status", "status", bool)),
        is_relayed=True),
    # Its handler checks the owner, because the job may reach the node during the wait.
    Extension(AwaitOutput, "awaitoutput", Callers.ANY_USER, "Read the output of the caller's job once there is more",
        is_relayed=True, is_waiting=True, max_json_bytes=_MAX_USER_JSON_BYTES),
    # Its handler checks the owner, because root is no exception.
    Extension(OpenTunnel, "tunnel", Callers.ANY_USER, "Open a tunnel into the caller's job",
        (_JOB_ID, Argument("has_script", "batch", bool))),
    Extension(CopyFiles, "files", Callers.OWNER, "Copy files to or from a job's directory",
        (_JOB_ID, Argument("directory_name", "job-[0-9a-f_-]{1,40}|", str)), is_relayed=True, is_slow=True),
    # Their handlers check the owner of each directory.
    Extension(ReadJobFiles, "gather", Callers.ANY_USER, "Read a small file from many of the caller's job directories",
        is_relayed=True, is_slow=True),
    Extension(ReadCurves, "curves", Callers.ANY_USER, "Read the curves in many of the caller's job directories",
        is_relayed=True, is_slow=True),
    Extension(ReadEvents, "events", Callers.ANY_USER, "Read the event files in one of the caller's job directories",
        is_relayed=True, is_slow=True),
    # Each item needs the permission of a request of its own.
    Extension(ReadBatch, "batch", Callers.ANY_USER, "Read the output, files or copies of many jobs",
        is_relayed=True, is_slow=True),
    # Their handlers check the owner's name, because a holder may lack the account.
    Extension(StoredCopy, "copy", Callers.ANY_USER, "Read the caller's copy of a directory, or as a daemon change one",
        (Argument("name", "[a-z][A-Za-z0-9_.-]{0,199}", str),), is_relayed=True, is_slow=True),
    Extension(CopiedOutput, "copiedoutput", Callers.ANY_USER, "Read the caller's copy of output; a daemon extends one",
        (Argument("origin", "[A-Za-z0-9_][A-Za-z0-9_.-]{0,199}", str),), is_relayed=True),
    Extension(job_copies.PinFiles, "pin", Callers.ANY_USER, "Keep an instant of the files of one of the caller's jobs",
        is_relayed=True, is_slow=True),
    Extension(job_copies.SendAgain, "sendagain", Callers.DAEMONS, "Make the node send a damaged copy again"),
    Extension(job_copies.FindFiles, "hasfiles", Callers.DAEMONS, "Ask which jobs' files the node has", is_slow=True),
    Extension(CleanDirectories, "clean", Callers.OWNER, "List or delete a user's job directories",
        (Argument("uid"),), is_relayed=True, is_slow=True),
)  # fmt: skip
_BY_CLASS = {
    kind: row for row in (*TO_CONTROLLER.values(), *TO_NODE.values()) for kind in get_args(row.request) or [row.request]
}


def find_extension(table: dict[str, Extension], record: object) -> Extension | None:
    """Return the row for the body of an RPC, or None if it is not one of the table's requests."""
    match = _NAME.match(record.address or "") if isinstance(record, ForwardData) else None
    return table.get(match[0]) if match else None


def encode_request(request: Request[Any] | JobOutputRequest) -> ForwardData:
    """Return the body of the REQUEST_FORWARD_DATA that carries a request."""
    row = _BY_CLASS[type(request)]
    content = getattr(request, "data", b"") if row.arguments or _is_empty(row) else request
    data = content if isinstance(content, bytes) else msgspec.json.encode(content)
    arguments = "".join(argument.format(request) for argument in row.arguments)
    return ForwardData(PREFIX + row.name + arguments, len(data), data)


def decode_request(row: Extension, record: ForwardData) -> Any:
    """Return the request of a row's class that a message carries, or None if it is malformed or too long."""
    try:
        if not row.arguments:
            return row.request() if _is_empty(row) else _decode_json(record.data, row.request, row.max_json_bytes)
        fields = _parse_arguments(row, record.address or "")
        if "data" in row.request.__match_args__:
            kind = next(field.type for field in msgspec.structs.fields(row.request) if field.name == "data")
            fields["data"] = record.data if kind is bytes else _decode_json(record.data, kind, row.max_json_bytes)
    except DecodeError:
        return None
    return row.request(**fields)


def encode_node_reply[Reply](request: Request[Reply], reply: Reply) -> tuple[MessageType, ForwardData]:
    """Return the controller's reply to a node's request about leases or a run, which repeats its address."""
    data = msgspec.json.encode(reply)
    return MessageType.REQUEST_FORWARD_DATA, ForwardData(_BY_CLASS[type(request)].address, len(data), data)


def encode_reply(reply: object) -> tuple[MessageType, BatchScript]:
    """Return the controller's reply to any other request that has one in JSON."""
    return MessageType.RESPONSE_BATCH_SCRIPT, BatchScript(msgspec.json.encode(reply).decode())


def decode_reply[Reply](request: Request[Reply], body: object) -> Reply:
    """Return the reply to a request from the body of a successful response. Raises DecodeError."""
    kind: Any = reply_type(type(request))
    reply: Any
    if kind is type(None):
        reply = None
    elif isinstance(body, Record) and type(body) is kind:
        reply = body
    elif isinstance(body, ForwardData):
        reply = body.data if kind is bytes else _decode_json(body.data, kind)
    elif isinstance(body, BatchScript):
        reply = _decode_json(body.data or "", kind)
    else:  # A return code has no content, except that of a `HealthReport`.
        reply = _decode_json((isinstance(body, ReturnCodeText) and body.err_msg) or "null", kind)
    return cast(Reply, reply)


def _is_empty(row: Extension) -> bool:
    return getattr(row.request, "__struct_fields__", None) == ()


def _parse_arguments(row: Extension, address: str) -> dict[str, Any]:
    match = re.fullmatch(PREFIX + row.name + "".join(argument.regex() for argument in row.arguments), address)
    if match is None:
        raise DecodeError("ForwardData", reason="the arguments in the address are malformed")
    return {argument.field: argument.kind(text) for argument, text in zip(row.arguments, match.groups(), strict=True)}


def _decode_json(data: bytes | str, kind: Any, max_bytes: int | None = None) -> Any:
    if max_bytes is not None and len(data) > max_bytes:
        raise DecodeError("ForwardData", reason=f"the data is longer than {max_bytes} bytes")
    try:
        return msgspec.json.decode(data, type=kind)
    except (msgspec.DecodeError, UnicodeError, RecursionError) as error:
        raise DecodeError("ForwardData", reason=str(error)) from error
