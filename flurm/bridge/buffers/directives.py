"""What a job says of its burst buffer: lines such as `#BB_LUA capacity=10G pool=fast`, in its script or after --bb.

Only `capacity=` and `pool=` mean something here; all else in them is for the site's script to read.
"""

from __future__ import annotations

import re
from collections.abc import Iterator

from flurm.bridge import users
from flurm.core.effects import Rejected
from flurm.core.records.buffers import BufferTerms, Pools
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Refusal
from flurm.core.records.jobs import Job
from protocol.constants import NO_VAL
from protocol.messages import JobDescription

__all__ = ["LARGEST", "asked_for", "filled_in", "script_with"]

MOST_CHARACTERS = 8192
LARGEST = 1 << 60
_HEAD = re.compile(r"(?:#.*|\n)*+")
_CAPACITY = re.compile(r"capacity=(\S*)")
_SIZE = re.compile(r"([0-9]{1,20})(?:([kmgtp])(b|ib)?)?", re.IGNORECASE)
_POOL = re.compile(r"pool=(\S*)")
_INVALID = Refusal.INVALID_BURST_BUFFER_REQUEST


def script_with(script: str, lines: str | None) -> str:
    """The script with these lines after its first."""
    if not lines:
        return script
    first, _, rest = script.partition("\n")
    lines = lines.removesuffix("\n")
    return f"{first}\n{lines}\n{rest}" if script.startswith("#") else f"{lines}\n{script}"


def asked_for(record: JobDescription, uid: int, cluster: Cluster) -> dict[str, object] | Rejected:
    """The fields of a new job's spec that tell of its buffer, at a site that has burst buffers."""
    terms = cluster.settings.buffers
    assert terms is not None
    lines = list(_directives(script_with(record.script or "", record.burst_buffer), terms.directive))
    if not lines:
        return Rejected(_INVALID) if record.burst_buffer and not record.script else {"burst_buffer": None}
    text = "\n".join(lines)
    if len(text) > MOST_CHARACTERS:
        return Rejected(
            Refusal.PATHNAME_TOO_LONG, f"#{terms.directive} directives are limited to {MOST_CHARACTERS} characters"
        )
    try:
        pool, size = _room(lines, cluster.pools)
    except ValueError as wrong:
        return Rejected(_INVALID, str(wrong))
    return _barred(terms, uid) or {"burst_buffer": text, "buffer_pool": pool, "buffer_bytes": size}


def _directives(script: str, word: str) -> Iterator[str]:
    """Those among the comments that a script begins with; one that ends in a backslash goes on in the next."""
    head, mark, begun = _HEAD.match(script), f"#{word}", ""
    for line in filter(None, head[0].split("\n") if head else ()):
        if line.startswith(mark):
            rest = line.removeprefix(mark) if begun else line
            begun += rest.lstrip() if begun[-1:].isspace() else rest
            if begun.endswith("\\"):
                begun = begun[:-1]
                continue
        if begun:
            yield begun
        begun = ""
    if begun:
        yield begun


def _room(lines: list[str], pools: Pools) -> tuple[str | None, int]:
    """The pool and the bytes that lines ask for. Raises ValueError."""
    name, total = None, 0
    for line in lines:
        if (capacity := _CAPACITY.search(line)) is None:
            continue
        if (named := _POOL.search(line)) is None:
            raise ValueError("a burst buffer directive with capacity= needs pool= on the same line")
        if name not in (None, named[1]):
            raise ValueError(f"a job can use only one burst buffer pool, but both {name} and {named[1]} were requested")
        name, size = named[1], _bytes_in(capacity[1])
        if (pool := pools.named(name)) is None and pools.known is not None:
            raise ValueError(f"unknown burst buffer pool {name}; `scontrol show burst` lists the pools")
        total += size if pool is None else pool.rounded(size)
    return name, min(total, LARGEST)


def _bytes_in(text: str) -> int:
    found = _SIZE.fullmatch(text)
    if found is None or not int(found[1]):
        raise ValueError(f"capacity={text}: expected a whole number above 0, such as 500M, 2GiB or 1TB")
    base = 1000 if (found[3] or "").lower() == "b" else 1024
    return int(int(found[1]) * base ** " kmgtp".index((found[2] or " ").lower()))


def _barred(terms: BufferTerms, uid: int) -> Rejected | None:
    known_as = {str(uid), users.user_name(uid)}
    if uid == 0:
        why = "User root can not allocate burst buffers"
    elif terms.allowed_users and known_as.isdisjoint(terms.allowed_users):
        why = "User not found in AllowUsers"
    elif not known_as.isdisjoint(terms.denied_users):
        why = "User found in DenyUsers"
    else:
        return None
    return Rejected(Refusal.BURST_BUFFER_PERMISSION, why)


def filled_in(job: Job) -> str:
    """A script of the job's directives, with what %j and its kin stand for; after two backslashes nothing is replaced.

    Names may have been changed since the lines were looked at, so they cannot begin new ones.
    """
    task = NO_VAL if job.array is None or job.array.task_id is None else job.array.task_id
    meant = {
        "%": "%", "A": job.array.job_id if job.array else 0, "a": task, "b": task % 10, "d": job.script.work_dir or "",
        "j": job.id, "u": job.spec.user_name or job.spec.user_id, "x": job.script.name,
    }  # fmt: skip
    head, *rest = (job.spec.burst_buffer or "").partition("\\\\")
    head = re.sub("%(.)", lambda found: str(meant.get(found[1], "")).replace("\n", " "), head)
    return f"#!/bin/sh\n{head}{''.join(rest)}\n"
