"""`scontrol --json` and `--yaml`, which map subcommands to REST resources."""

from collections.abc import Mapping

from flurm.client.abbreviations import Keyword, lookup_keyword
from flurm.client.connection import ControllerClient
from flurm.client.errors import CommandError
from flurm.client.scontrol import local
from flurm.client.structured_output import StructuredPrinter
from flurm.rest.codecs import LIMIT32, TEXT, U32, ValueCodec
from flurm.rest.record_codec import ListOf, RecordCodec, Row

_PATHS = {
    "j[obs] jobid": ("jobs/", "job/{job_id}"),
    "n[odes] nodename": ("nodes/", "node/{node_name}"),
    "p[artitions] partitionname": ("partitions/", "partition/{partition_name}"),
    "r[eservations] reservationname": ("reservations/", "reservation/{reservation_name}"),
    "l[icenses]": ("licenses/", None),
    "c[onfig]": ("conf", None),
}
"""The REST paths for all entities and for a single one."""
_PATHS_WITH_HIDDEN = ("jobs/", "nodes/", "partitions/")
_SIGNED = ValueCodec({"type": "integer"})
_JOB, _STEP = Row("job_id", U32), Row("step_id", TEXT)
_PROCESS = (Row("global_task_id", LIMIT32), Row("local_task_id", LIMIT32), _JOB, Row("pid", _SIGNED), _STEP)
_LOCAL_LISTINGS = {
    "l[istpids]": ("pids", _PROCESS, local.list_processes),
    "listj[obs]": ("jobs", (_JOB,), local.list_jobs),
    "lists[teps]": ("steps", (_JOB, _STEP), local.list_steps),
}
"""Listings of this host, as (document key, schema rows, loader)."""


def print_document(args: list[str], options: Mapping[str, str | None], controller: ControllerClient) -> int:
    """Run a scontrol subcommand with --json or --yaml output and return the exit status."""
    printer = StructuredPrinter("scontrol", options, controller)
    command, *rest = "=".join(args).split("=")
    if Keyword("ping", 3).matches(command) and not rest:
        return printer.print_resource("ping/")
    if listing := lookup_keyword(command, _LOCAL_LISTINGS):
        key, rows, load = listing[1]
        return printer.print_document([Row(key, ListOf(RecordCodec(key, *rows)))], {key: load(rest, controller.config)})
    if Keyword("show", 3).matches(command) and 0 < len(rest) <= 2 and (entry := lookup_keyword(rest[0], _PATHS)):
        (list_path, item_path), name = entry[1], "".join(rest[1:])
        query = {"flags": "ALL"} if list_path in _PATHS_WITH_HIDDEN and (name or "all" in options) else {}
        if path := item_path if name else list_path:
            return printer.print_resource(path, query, name)
    raise CommandError(
        "scontrol: error: --json and --yaml are supported only for ping, listpids, listjobs, liststeps, and "
        "show config, licenses, job, node, partition or reservation"
    )
