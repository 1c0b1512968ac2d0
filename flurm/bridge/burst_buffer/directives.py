"""Parsing of burst buffer directives such as `#BB_LUA capacity=10G pool=fast`, from a script or --bb.

FLURM interprets only `capacity=` and `pool=`. The rest is left to the site's script.
"""

import re
from collections.abc import Iterator

from flurm.core.effects import Rejected
from flurm.core.records.burst_buffer import BufferPools, BurstBufferSettings
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Refusal
from flurm.core.records.jobs import Job
from flurm.slurm import name_service
from protocol.constants import NO_VAL
from protocol.messages import JobDescription

MAX_DIRECTIVES_LENGTH = 8192
MAX_BUFFER_BYTES = 1 << 60
_LEADING_COMMENTS = re.compile(r"(?:#.*|\n)*+")
_CAPACITY = re.compile(r"capacity=(\S*)")
_SIZE = re.compile(r"([0-9]{1,20})(?:([kmgtp])(b|ib)?)?", re.IGNORECASE)
_POOL = re.compile(r"pool=(\S*)")
_INVALID = Refusal.INVALID_BURST_BUFFER_REQUEST


def insert_directives(script: str, lines: str | None) -> str:
    """Insert `lines` at the top of a script, after its first line if that begins with `#`."""
    if not lines:
        return script
    first, _, rest = script.partition("\n")
    lines = lines.removesuffix("\n")
    return f"{first}\n{lines}\n{rest}" if script.startswith("#") else f"{lines}\n{script}"


def parse_buffer_request(record: JobDescription, uid: int, cluster: Cluster) -> dict[str, object] | Rejected:
    """Return the burst buffer fields of a new job's spec, or a rejection. Burst buffers must be enabled."""
    settings = cluster.settings.buffers
    assert settings is not None
    lines = list(_iter_directives(insert_directives(record.script or "", record.burst_buffer), settings.directive))
    if not lines:
        return Rejected(_INVALID) if record.burst_buffer and not record.script else {"burst_buffer": None}
    text = "\n".join(lines)
    if len(text) > MAX_DIRECTIVES_LENGTH:
        return Rejected(
            Refusal.PATHNAME_TOO_LONG,
            f"#{settings.directive} directives are limited to {MAX_DIRECTIVES_LENGTH} characters",
        )
    try:
        pool, size = _parse_pool_and_size(lines, cluster.pools)
    except ValueError as error:
        return Rejected(_INVALID, str(error))
    return _check_user_allowed(settings, uid) or {"burst_buffer": text, "buffer_pool": pool, "buffer_bytes": size}


def _iter_directives(script: str, keyword: str) -> Iterator[str]:
    """Yield the `#<keyword>` burst buffer directives in a job script's leading comments.

    Lines that end in a backslash are joined.
    """
    head, prefix, current = _LEADING_COMMENTS.match(script), f"#{keyword}", ""
    for line in filter(None, head[0].split("\n") if head else ()):
        if line.startswith(prefix):
            rest = line.removeprefix(prefix) if current else line
            current += rest.lstrip() if current[-1:].isspace() else rest
            if current.endswith("\\"):
                current = current[:-1]
                continue
        if current:
            yield current
        current = ""
    if current:
        yield current


def _parse_pool_and_size(lines: list[str], pools: BufferPools) -> tuple[str | None, int]:
    """Return the (pool name, total bytes) that burst buffer directives request. Raises ValueError."""
    name, total = None, 0
    for line in lines:
        if (capacity := _CAPACITY.search(line)) is None:
            continue
        if (match := _POOL.search(line)) is None:
            raise ValueError("a burst buffer directive with capacity= needs pool= on the same line")
        if name not in (None, match[1]):
            raise ValueError(f"a job can use only one burst buffer pool, but both {name} and {match[1]} were requested")
        name, size = match[1], _parse_capacity(capacity[1])
        if (pool := pools.find(name)) is None and pools.known is not None:
            raise ValueError(f"unknown burst buffer pool {name}; `scontrol show burst` lists the pools")
        total += size if pool is None else pool.round_up(size)
    return name, min(total, MAX_BUFFER_BYTES)


def _parse_capacity(text: str) -> int:
    """Parse a size such as `500M`, `2GiB` or `1TB` as bytes. Raises ValueError."""
    match = _SIZE.fullmatch(text)
    if match is None or not int(match[1]):
        raise ValueError(f"capacity={text}: expected a whole number above 0, such as 500M, 2GiB or 1TB")
    base = 1000 if (match[3] or "").lower() == "b" else 1024
    return int(int(match[1]) * base ** " kmgtp".index((match[2] or " ").lower()))


def _check_user_allowed(settings: BurstBufferSettings, uid: int) -> Rejected | None:
    """Return a rejection if the user is root or is excluded by AllowUsers or DenyUsers, otherwise None."""
    names = {str(uid), name_service.user_name(uid)}
    if uid == 0:
        reason = "User root can not allocate burst buffers"
    elif settings.allowed_users and names.isdisjoint(settings.allowed_users):
        reason = "User not found in AllowUsers"
    elif not names.isdisjoint(settings.denied_users):
        reason = "User found in DenyUsers"
    else:
        return None
    return Rejected(Refusal.BURST_BUFFER_PERMISSION, reason)


def expand_directives(job: Job) -> str:
    """Return a script of the job's burst buffer directives with patterns such as %j expanded.

    Expansion stops at a double backslash.
    """
    task = NO_VAL if job.array is None or job.array.task_id is None else job.array.task_id
    values = {
        "%": "%", "A": job.array.job_id if job.array else 0, "a": task, "b": task % 10, "d": job.script.work_dir or "",
        "j": job.id, "u": job.spec.user_name or job.spec.user_id, "x": job.script.name,
    }  # fmt: skip
    head, *rest = (job.spec.burst_buffer or "").partition("\\\\")
    # Names may have changed since the directives were validated, so they must not add new lines.
    head = re.sub("%(.)", lambda match: str(values.get(match[1], "")).replace("\n", " "), head)
    return f"#!/bin/sh\n{head}{''.join(rest)}\n"
