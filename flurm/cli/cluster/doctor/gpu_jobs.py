"""The GPU jobs of `flurm doctor --cluster`, in each of which the CUDA driver must show exactly the job's GPUs.

A job cannot ask for a particular GPU. The one-GPU jobs of a node are therefore all held until the last has run.
"""

import contextlib
import re
from collections.abc import Iterable, Iterator, Sequence
from functools import partial

import msgspec

from flurm.cli.cluster.doctor.differences import group_nodes
from flurm.cli.cluster.doctor.findings import Finding, Level, failure, note, ok, warning
from flurm.cli.cluster.doctor.job_runner import JobRunner, NotRunError
from flurm.core.jobs.targets import format_tasks
from flurm.core.records.gres import GPU, gres_totals, parse_node_gres
from flurm.util.terminal_text import sanitize_text
from protocol import messages as wire

JOB_MEMORY_MIB = 512
"""Initializing the CUDA driver takes a few hundred MiB."""
_DRIVER_ADVICE = "run `nvidia-smi` there; after an upgrade of the driver, reboot the node"
_MAPPING_ADVICE = (
    "compare gres.conf with `flurm nodes detect` there, and check that no prolog changes CUDA_VISIBLE_DEVICES"
)


class _Answer(msgspec.Struct):
    """A job's view of the GPUs: its indexes, the host's (PCI address, minor number) and CUDA's (PCI address, UUID)."""

    indexes: list[int]
    visible: str | None
    host: list[tuple[str, int]]
    is_nvidia: bool
    devices: list[tuple[str, str]] | None = None
    error: str = ""


def count_gpus(node: wire.NodeInfo) -> int:
    """Return the number of a node's GPUs."""
    return gres_totals(parse_node_gres(node.gres))[GPU]


def check(
    runner: JobRunner, nodes: Sequence[wire.NodeInfo], partition_by_node: dict[str, str], skipped: dict[str, str]
) -> Iterator[Finding]:
    """Run a job on each free GPU of the nodes that have a partition, except those with a reason in `skipped`."""
    targets = [node for node in nodes if node.name in partition_by_node and node.name not in skipped]
    for findings in runner.map(partial(_check_node, runner, partition_by_node), targets):
        yield from findings
    for reason, names in group_nodes(skipped.items()).items():
        yield _not_checked(f"the GPUs of {names}", names, reason)


def _check_node(runner: JobRunner, partition_by_node: dict[str, str], node: wire.NodeInfo) -> list[Finding]:
    name, total, reason = sanitize_text(node.name or ""), count_gpus(node), "busy"
    answers: list[_Answer] = []
    try:
        problem = _run_jobs(runner, node, partition_by_node[node.name or ""], answers)
    except NotRunError as error:
        problem, reason = None, str(error)
    findings = [problem] if problem else list(_verify(name, answers, total))
    checked = {index for answer in answers for index in answer.indexes}
    if checked and not findings:
        findings.append(ok(f"CUDA shows each job exactly its own device on GPU {_format(checked)} of {name}"))
    if problem and not answers and problem.level is not Level.FAILURE:
        return findings  # It already says that no GPU was checked.
    if len(checked) < total:
        unchecked = _format(set(range(total)) - checked)
        findings.append(_not_checked(f"GPU {unchecked} of {name}", name, "a job failed" if problem else reason))
    return findings


def _run_jobs(runner: JobRunner, node: wire.NodeInfo, partition: str, answers: list[_Answer]) -> Finding | None:
    """Add the answers of jobs on a node's free GPUs, until one cannot give any. Raises NotRunError."""
    name = node.name or ""
    free = count_gpus(node) - gres_totals(parse_node_gres(node.gres_used))[GPU]
    cores = ((node.cpus_efctv or node.cpus) - node.select_nodeinfo.alloc_cpus) // max(node.threads, 1)
    memory_mib = max(1, min(JOB_MEMORY_MIB, node.real_memory // max(free, 1)))
    with contextlib.ExitStack() as jobs:
        while (left := free - sum(len(answer.indexes) for answer in answers)) > 0:
            # Each job holds a core, so the one that takes the last core also takes all the remaining GPUs.
            gres = f"--gres={GPU}:{1 if len(answers) < cores - 1 else left}"
            job_id = jobs.enter_context(runner.allocation([name], partition, gres, memory_mib=memory_mib))
            found, error = runner.probe(job_id, _Answer, "gpus")
            if error:
                return failure(f"a GPU job did not finish on {name}: {error}", _DRIVER_ADVICE)
            if problem := _explain_missing_devices(sanitize_text(name), found[0]):
                return problem
            answers += found
    return None


def _explain_missing_devices(name: str, answer: _Answer) -> Finding | None:
    """Return the reason why a job's answer has no devices to compare, or None."""
    if not answer.indexes:
        advice = "run `flurm nodes detect` there to see whether its GPUs are found"
        return warning(f"not checked: the GPUs of {name} (they are only a count, so jobs get no device)", advice)
    if not answer.is_nvidia and (answer.visible is None or (answer.devices is None and not answer.error)):
        return note(f"not checked: the GPUs of {name} (they have no NVIDIA driver)", "only CUDA can be checked")
    if answer.error:
        return failure(f"on GPU {_format(answer.indexes)} of {name}, {sanitize_text(answer.error)}", _DRIVER_ADVICE)
    if answer.devices is None:
        advice = "install the CUDA library of NVIDIA's driver there; jobs need it too"
        return warning(f"not checked: the GPUs of {name} (libcuda.so.1 was not found)", advice)
    if len(answer.indexes) > 1 and "MIG-" in (answer.visible or ""):  # CUDA shows a process only one of them.
        advice = "each MIG instance needs a job, and therefore a free core, of its own"
        return note(f"not checked: MIG instances {_format(answer.indexes)} of {name}", advice)
    return None


def _verify(name: str, answers: list[_Answer], total: int) -> Iterator[Finding]:
    """Yield a failure for each job that saw other devices than its own. The jobs all ran at the same time."""
    owners: dict[tuple[str, str], str] = {}
    by_address, by_minor = (_find_misplaced(answers, total, key) for key in (0, 1))
    for answer in answers:
        gpus, devices = f"GPU {_format(answer.indexes)}", answer.devices or []
        uuids = {text.replace("-", "") for text in re.findall(r"(?:GPU|MIG)-([0-9a-f-]{36})", answer.visible or "")}
        shared = [owners[device] for device in devices if device in owners and any(device)]
        owners |= dict.fromkeys(devices, gpus)
        if len(devices) != len(answer.indexes):
            problem = f"{len(devices)} devices instead of {len(answer.indexes)}"
        elif shared:
            problem = f"the same device as the job on {shared[0]}"
        elif (uuids and {uuid for _, uuid in devices} - {"", *uuids}) or (by_minor and answer in by_address):
            problem = f"another device ({', '.join(address or uuid for address, uuid in devices)})"
        else:
            continue
        text = f"CUDA shows the job on {gpus} of {name} {problem}, with CUDA_VISIBLE_DEVICES={answer.visible}"
        yield failure(sanitize_text(text), _MAPPING_ADVICE)


def _find_misplaced(answers: list[_Answer], total: int, key: int) -> list[_Answer]:
    """Return the answers whose devices are not at their indexes, if the host's GPUs are sorted by one field.

    Detected GPUs are numbered by PCI address, and those that gres.conf lists by minor number. Indexes say nothing if
    only some of the host's GPUs are scheduled.
    """
    misplaced = []
    for answer in answers:
        addresses = [gpu[0] for gpu in sorted(answer.host, key=lambda gpu: gpu[key])]
        if len(addresses) == total and "MIG-" not in (answer.visible or ""):
            expected = {address for index, address in enumerate(addresses) if index in answer.indexes}
            misplaced += [answer] if {address for address, _ in answer.devices or ()} - {"", *expected} else []
    return misplaced


def _format(indexes: Iterable[int]) -> str:
    return format_tasks(sum(1 << index for index in set(indexes) if 0 <= index < 1 << 16))


def _not_checked(what: str, nodes: str, reason: str) -> Finding:
    return note(f"not checked: {what} ({reason})", f"run `flurm doctor --cluster --nodes '{nodes}'` later")
