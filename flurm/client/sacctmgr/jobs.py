"""`sacctmgr modify job`: edits the comments and similar fields of job records, even long after the job ended."""

from flurm.client.accounting.connection import AccountingClient, split_commas, strip_quotes
from flurm.client.accounting.table import match_keyword
from flurm.client.sacctmgr.fields import COUNT
from flurm.client.steps.step_ids import parse_selected_step
from protocol import messages as wire
from protocol.constants import NO_VAL
from protocol.constants import DbdMessageType as Dbd
from protocol.dbd_constants import DbJobFlag, JobCondFlag
from protocol.versions import Version

_FILTERS = {"jobid": "jobs", "cluster": "clusters"}
_EDITABLE_FIELDS = {
    "comment": "derived_es", "admincomment": "admin_comment", "systemcomment": "system_comment",
    "derivedexitcode": "derived_ec", "newwckey": "wckey", "extra": "extra",
    "derivedec": "derived_ec", "derivedexitstring": "derived_es", "derivedes": "derived_es",
}  # fmt: skip


def modify(args: list[str], client: AccountingClient) -> wire.DbdLines:
    """Run `sacctmgr modify job` with `args` such as `where jobid=7 set comment=Good`.

    Returns the changed jobs. Raises ValueError.
    """
    filters: dict[str, list[str]] = {"jobs": [], "clusters": []}
    changes, in_set_clause = wire.DbJob(derived_ec=NO_VAL), False
    for arg in args:
        key, _, raw = arg.partition("=") if "=" in arg else ("jobid", "", arg)
        text = strip_quotes(raw)
        if arg.lower() in ("set", "where"):
            in_set_clause = arg.lower() == "set"
        elif in_set_clause:
            field = match_keyword(key, _EDITABLE_FIELDS, "option")
            setattr(changes, field, COUNT.parse(text, client) if field == "derived_ec" else text)
        else:
            filters[match_keyword(key, _FILTERS, "option")] += split_commas(text)
    if not filters["jobs"]:
        raise ValueError("specify the jobs to modify with jobid=ID")
    if changes.extra is not None and client.version < Version.V23_02:
        raise ValueError("changing a job's Extra field requires slurmdbd 23.02 or newer")
    cond = wire.DbJobCond(
        cluster_list=[*(filters["clusters"] or [client.cluster])],
        step_list=[parse_selected_step(job_id) for job_id in filters["jobs"]],
        flags=JobCondFlag.NO_STEP | JobCondFlag.NO_TRUNC | JobCondFlag.NO_DEFAULT_USAGE,
        db_flags=DbJobFlag.NOTSET,
    )
    response: wire.DbdLines = client.call(Dbd.DBD_MODIFY_JOB, wire.DbdModifyJob(cond, changes))
    return response
