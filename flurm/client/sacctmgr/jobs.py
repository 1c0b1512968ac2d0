"""`sacctmgr modify job`: what can be noted of a job in the history, also long after its end."""

from __future__ import annotations

from flurm.client.accounting.asking import Accounts, parts, unquoted
from flurm.client.accounting.table import named
from flurm.client.sacctmgr.values import COUNT
from flurm.client.steps.names import selected
from protocol import messages as wire
from protocol.constants import NO_VAL
from protocol.constants import DbdMessageType as Dbd
from protocol.dbd_constants import DbJobFlag, JobCondFlag
from protocol.versions import Version

__all__ = ["modify"]

_FILTERS = {"jobid": "jobs", "cluster": "clusters"}
_NOTES = {
    "comment": "derived_es", "admincomment": "admin_comment", "systemcomment": "system_comment",
    "derivedexitcode": "derived_ec", "newwckey": "wckey", "extra": "extra",
    "derivedec": "derived_ec", "derivedexitstring": "derived_es", "derivedes": "derived_es",
}  # fmt: skip


def modify(words: list[str], asked: Accounts) -> wire.DbdLines:
    """Carry out `where jobid=7 set comment=Good`, and give the jobs that were changed. Raises ValueError."""
    which: dict[str, list[str]] = {"jobs": [], "clusters": []}
    notes, sets = wire.DbJob(derived_ec=NO_VAL), False
    for word in words:
        key, _, typed = word.partition("=") if "=" in word else ("jobid", "", word)
        text = unquoted(typed)
        if word.lower() in ("set", "where"):
            sets = word.lower() == "set"
        elif sets:
            field = named(key, _NOTES, "option")
            setattr(notes, field, COUNT.read(text, asked) if field == "derived_ec" else text)
        else:
            which[named(key, _FILTERS, "option")] += parts(text)
    if not which["jobs"]:
        raise ValueError("specify the jobs to modify with jobid=ID")
    if notes.extra is not None and asked.version < Version.V23_02:
        raise ValueError("changing a job's Extra field requires slurmdbd 23.02 or newer")
    cond = wire.DbJobCond(
        cluster_list=[*(which["clusters"] or [asked.cluster])],
        step_list=[selected(each) for each in which["jobs"]],
        flags=JobCondFlag.NO_STEP | JobCondFlag.NO_TRUNC | JobCondFlag.NO_DEFAULT_USAGE,
        db_flags=DbJobFlag.NOTSET,
    )
    answer: wire.DbdLines = asked.ask(Dbd.DBD_MODIFY_JOB, wire.DbdModifyJob(cond, notes))
    return answer
