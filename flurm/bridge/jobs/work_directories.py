"""Whether a submitted job needs its working directory, and whether the nodes that have it could run the job.

FLURM's commands say so in a note (`protocol.work_directories`). For Slurm's, the description has to show it.
"""

import posixpath
import re
import shlex
from collections.abc import Set
from itertools import takewhile

from flurm.bridge.context import Context
from flurm.bridge.jobs.one_node import fits_some_partition
from flurm.bridge.nodes.identities import job_user_identity
from flurm.config.addresses import is_loopback
from flurm.core.commands import SubmitJob
from flurm.core.effects import Rejected
from flurm.core.jobs.work_directories import holders_mask
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import NodeFlag, Reason, Refusal, SleepState
from flurm.core.records.jobs import Job, JobSpec
from flurm.core.records.work_directories import DirectoryNodes, DirectoryOrigin
from flurm.core.reservations import access
from flurm.core.select.node_names import compress
from flurm.core.users.index import index_of, nodes_without_account
from protocol import work_directories as wire
from protocol.messages import JobDescription

MAX_HOST_CHARS = 255
MAX_EXAMINED_CHARS = 64 << 10
"""A longer command line is taken to name files, and only this much of a script is searched for --chdir."""
_OTHER_WAITS = (Reason.DEPENDENCY, Reason.DEPENDENCY_NEVER_SATISFIED, Reason.BEGIN_TIME)
_CHDIR = re.compile(r"""(?:^|\s)(?:-D[ \t]*|--chd(?:ir?)?[= \t]+)["']?([^\s"']+)""")
_DIRECTIVE = re.compile(r"^#SBATCH[ \t].*", re.MULTILINE)


def find_origin(
    record: JobDescription, command: SubmitJob, context: Context, *, is_from_outside: bool
) -> DirectoryOrigin | None:
    """Return where a job's working directory is, or None if the job may run anywhere.

    `is_from_outside` means REST, the web UI or a laptop, whose users name a directory of the cluster.
    """
    work_dir = command.script.work_dir or ""
    # A sibling in a federation could not check the directory.
    is_checked = context.cluster.settings.has_lab_defaults and context.cluster.federation is None
    if not is_checked or command.spec.code or not work_dir.startswith("/"):
        return None
    host = context.origin.host if context.origin else _name_client_host(record, command, context)
    if (note := wire.read_note(record.spank_job_env)) is not None:
        is_bound = note.is_needed and (note.host or not is_from_outside)
        return DirectoryOrigin(note.host or host, note.view) if is_bound else None
    if is_from_outside or _is_chosen(record, work_dir):
        return None
    words = _command_words(record)
    if words == () and work_dir in homes_of(context.cluster, command.spec):
        return None
    return DirectoryOrigin(host, words=words)


def _name_client_host(record: JobDescription, command: SubmitJob, context: Context) -> str:
    """Return the short name of the submitting host. Slurm's sbatch sends none, so its address has been resolved."""
    address, resolved = context.peer[0].removeprefix("::ffff:"), command.spec.submit_host
    is_on_controller = is_loopback(address) or address == context.config.slurmctld_host
    if is_on_controller and not record.alloc_node and context.cluster.directory is not None:
        return context.config.embedded_node_name or ""
    has_name = not is_loopback(address) and resolved not in (address, context.peer[0])
    name = record.alloc_node or (resolved if has_name else "")
    return (name or "").partition(".")[0][:MAX_HOST_CHARS]


def _is_chosen(record: JobDescription, work_dir: str) -> bool:
    """Return whether one of Slurm's commands had --chdir. They send the current directory in the same field."""
    variables = (item for item in record.environment if item and item.startswith("SLURM_SUBMIT_DIR="))
    if record.script and (variable := next(variables, None)) and variable.partition("=")[2] != work_dir:
        return True
    directives = _DIRECTIVE.findall((record.script or "")[:MAX_EXAMINED_CHARS])
    paths = _CHDIR.findall("\n".join([" ".join(_split_submit_line(record)[0]), *directives]))
    # A script's own --chdir may be relative to any directory, so only the end of the path can be compared.
    ends = (re.sub(r"^(\.\.?(/|$))+", "", posixpath.normpath(path)) for path in paths)
    return any(not end or posixpath.normpath(work_dir).endswith(end) for end in ends)


def _split_submit_line(record: JobDescription) -> tuple[list[str], list[str]]:
    """Return the options of a submit line, and the command with its arguments if that can be told from them."""
    words = (record.submit_line or "")[:MAX_EXAMINED_CHARS].split()[1:]
    program = posixpath.basename(record.argv[0] or "") if record.argv else None
    options = [*takewhile(lambda word: posixpath.basename(word) != program and not word.startswith("--wrap"), words)]
    return options, words[len(options) :]


def _command_words(record: JobDescription) -> tuple[str, ...] | None:
    """Return the words of a job's command line that may be paths, or None if there are too many to store."""
    texts = record.argv if record.argv and record.script else [record.script or record.submit_line]
    if sum(len(text or "") + 1 for text in texts) > MAX_EXAMINED_CHARS:
        return None
    if record.script:
        words = wire.words_of_batch_job(record.script, record.argv, record.std_in)
    else:
        options, command = _split_submit_line(record)
        words = wire.words_of_command(command) if command else wire.words_of_arguments(options)
    return tuple(words) if len(words) <= wire.MAX_WORDS and sum(map(len, words)) <= wire.MAX_PATH_CHARS else None


def homes_of(cluster: Cluster, spec: JobSpec) -> tuple[str, ...]:
    """Return the home directories that a job's owner has on the cluster's hosts."""
    index = index_of(cluster)
    accounts = index.accounts.get(spec.user_name or "", {}).values() if index else ()
    homes = {account.home for account in accounts} or {job_user_identity(spec).pw_dir or ""}
    return tuple(sorted(home.rstrip("/") for home in homes if home.rstrip("/").startswith("/")))[: wire.MAX_HOMES]


def find_own_nodes(cluster: Cluster, host: str, address: str) -> DirectoryNodes:
    """Return the nodes on a submitting host. `address` is its client's, or "" if the job is submitted again."""
    address = address.removeprefix("::ffff:")
    if cluster.directory is not None:  # Joined machines may have the same host name.
        if host or not address:
            return DirectoryNodes((host,) if host in cluster.nodes else ())
        return DirectoryNodes(tuple(sorted(node.name for node in cluster.nodes.values() if node.address == address)))
    is_local = is_loopback(address)
    own = [
        node.name
        for node in cluster.nodes.values()
        if (host and host in (node.name, node.hostname.partition(".")[0]))
        or (address and not host and node.address == address)
        or (is_local and (node.address == "localhost" or is_loopback(node.address)))
    ]
    return DirectoryNodes(tuple(sorted(own)))


def could_run(cluster: Cluster, spec: JobSpec, nodes: int) -> bool:
    """Return whether a valid job would fit on the nodes in a mask if they were idle and up."""
    reservations = [*filter(None, map(cluster.reservations.get, access.reservation_names(spec)))]
    is_confined = reservations and not any(each.has_flag("FLEX", "ANY_NODES") for each in reservations)
    masks = [access.reserved_node_mask(cluster, each) for each in reservations] if is_confined else [-1]
    nodes &= ~nodes_without_account(cluster, spec.user_id)
    return any(fits_some_partition(cluster, spec, nodes & mask) for mask in masks)


def nodes_to_power_up(cluster: Cluster, job: Job, tried: Set[str]) -> list[str]:
    """Return the fewest stopped nodes that would let a pending job start if they had its directory.

    The scheduler powers up only nodes that are known to have it. `tried` are those already powered up for a check.
    """
    found = job.spec.directory_nodes
    if found is None or not job.is_pending or job.reason in _OTHER_WAITS or not job.priority:
        return []
    holders = holders_mask(cluster, found)
    earlier = [cluster.nodes[name] for name in tried if name in cluster.nodes]
    if any(
        node.is_schedulable and (node.sleep is SleepState.WAKING or node.flags & NodeFlag.POWER_UP) for node in earlier
    ):
        return []
    if could_run(cluster, job.spec, holders):
        is_unshared = any(not holders >> node.index & 1 for node in earlier)
        if is_unshared or job.reason not in (Reason.RESOURCES, Reason.PRIORITY):
            return []
        holders = cluster.mask_of([node.name for node in cluster.nodes_in(holders) if not node.jobs])
    stopped = [node for node in cluster.nodes.values() if node.sleep is SleepState.ASLEEP and node.is_schedulable]
    chosen = cluster.mask_of([node.name for node in stopped if node.name not in tried]) & ~holders_mask(cluster, found)
    if not chosen or not could_run(cluster, job.spec, holders | chosen):
        return []
    for node in reversed([*cluster.nodes_in(chosen)]):
        if could_run(cluster, job.spec, holders | (fewer := chosen & ~(1 << node.index))):
            chosen = fewer
    return cluster.names_in(chosen)


def refuse(cluster: Cluster, command: SubmitJob, holders: int, unable: int) -> Rejected:
    """Return the refusal of a job that the nodes with its directory could never run.

    `unable` is the mask of the nodes whose daemons cannot check a directory.
    """
    work_dir, names = command.script.work_dir or "", compress(cluster.names_in(holders))
    problem = f"it does not fit on {names} as requested" if holders else "no node has it"
    if work_dir in homes_of(cluster, command.spec):
        remedies = "Its command line names a file in your home directory. Move the file to a project's directory and "
        remedies += "use `flurm submit` there, which can send it along, or choose a directory with --chdir."
    else:
        remedies = "Send the directory along with `flurm submit --sync`, put it on a shared file system, or choose "
        remedies += "a directory with --chdir."
    if unable and could_run(cluster, command.spec, holders | unable):
        remedies += f"\n{compress(cluster.names_in(unable))} cannot check it, because of slurmd. "
        remedies += f"If the directory there is the one that you mean, pass --chdir {shlex.quote(work_dir)}."
    text = f"{wire.REFUSAL_TEXT} ({work_dir}), and {problem}.\n{remedies}"
    return Rejected(Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE, text)


def note_for_resubmission(job: Job) -> wire.Note:
    """Return the note with which a job keeps its directory, from whichever host it is submitted again."""
    origin = job.script.origin
    return wire.ANYWHERE if origin is None else wire.Note(True, origin.view, origin.host)
