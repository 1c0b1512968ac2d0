"""`scontrol --json` and `--yaml`: which of REST's answers a command stands for."""

from __future__ import annotations

from collections.abc import Mapping

from flurm.client.connection import Controller
from flurm.client.documents import Printer
from flurm.client.errors import CommandError
from flurm.client.scontrol import local
from flurm.client.shortened import Word, find
from flurm.rest.kinds import LIMIT32, TEXT, U32, Value
from flurm.rest.shapes import Many, Row, Shape

__all__ = ["print_document"]

_PATHS = {
    "j[obs] jobid": ("jobs/", "job/{job_id}"),
    "n[odes] nodename": ("nodes/", "node/{node_name}"),
    "p[artitions] partitionname": ("partitions/", "partition/{partition_name}"),
    "r[eservations] reservationname": ("reservations/", "reservation/{reservation_name}"),
    "l[icenses]": ("licenses/", None),
    "c[onfig]": ("conf", None),
}
"""Of all, and of one."""
_HIDDEN = ("jobs/", "nodes/", "partitions/")
_SIGNED = Value({"type": "integer"})
_JOB, _STEP = Row("job_id", U32), Row("step_id", TEXT)
_PROCESS = (Row("global_task_id", LIMIT32), Row("local_task_id", LIMIT32), _JOB, Row("pid", _SIGNED), _STEP)
_LOCAL = {
    "l[istpids]": ("pids", _PROCESS, local.processes),
    "listj[obs]": ("jobs", (_JOB,), local.jobs),
    "lists[teps]": ("steps", (_JOB, _STEP), local.steps),
}
"""What runs on this machine: its key, the rows of each, and who finds them."""


def print_document(words: list[str], options: Mapping[str, str | None], controller: Controller) -> int:
    """The exit status."""
    printer = Printer("scontrol", options, controller)
    command, *rest = "=".join(words).split("=")
    if Word("ping", 3).is_meant(command) and not rest:
        return printer.answer("ping/")
    if listing := find(command, _LOCAL):
        key, rows, found_by = listing[1]
        return printer.document([Row(key, Many(Shape(key, *rows)))], {key: found_by(rest, controller.config)})
    if Word("show", 3).is_meant(command) and 0 < len(rest) <= 2 and (found := find(rest[0], _PATHS)):
        (of_all, of_one), name = found[1], "".join(rest[1:])
        query = {"flags": "ALL"} if of_all in _HIDDEN and (name or "all" in options) else {}
        if path := of_one if name else of_all:
            return printer.answer(path, query, name)
    raise CommandError(
        "scontrol: error: --json and --yaml are supported only for ping, listpids, listjobs, liststeps, and "
        "show config, licenses, job, node, partition or reservation"
    )
