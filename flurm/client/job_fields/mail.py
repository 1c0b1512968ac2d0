"""Job fields for the recipient and events of mail notifications."""

from flurm.client.errors import CommandError
from flurm.client.job_fields.schema import JobField, Update, new_line, same_line
from flurm.client.options import with_arg
from protocol.constants import MailFlag
from protocol.messages.job_info import JobInfo

_MAIL = {
    "INVALID_DEPEND": MailFlag.INVALID_DEPEND,
    "BEGIN": MailFlag.JOB_BEGIN,
    "END": MailFlag.JOB_END,
    "FAIL": MailFlag.JOB_FAIL,
    "REQUEUE": MailFlag.JOB_REQUEUE,
    "STAGE_OUT": MailFlag.JOB_STAGE_OUT,
    "TIME_LIMIT_50": MailFlag.JOB_TIME50,
    "TIME_LIMIT_80": MailFlag.JOB_TIME80,
    "TIME_LIMIT_90": MailFlag.JOB_TIME90,
    "TIME_LIMIT": MailFlag.JOB_TIME100,
    "ARRAY_TASKS": MailFlag.ARRAY_TASKS,
}
_MAIL_ALL = ("BEGIN", "END", "FAIL", "REQUEUE", "STAGE_OUT", "INVALID_DEPEND")


def _parse_mail_type(value: str, now_s: float) -> int:
    """Parse a `--mail-type` list such as `BEGIN,END` into flag bits. Raises ValueError."""
    flags = MailFlag(0)
    for word in value.upper().split(","):
        if word == "NONE":
            return 0
        for name in _MAIL_ALL if word == "ALL" else (word,):
            if name not in _MAIL:
                raise ValueError(value)
            flags |= _MAIL[name]
    return int(flags)


def _parse_mail_type_update(value: str, now_s: float) -> int:
    """Parse `MailType=` of `scontrol update job` into flag bits. Raises CommandError."""
    try:
        return _parse_mail_type(value, now_s)
    except ValueError:
        raise CommandError(f"Invalid MailType: {value}") from None


def _sends_mail(job: JobInfo) -> bool:
    """Return whether the job has both mail events and a recipient."""
    return bool(job.mail_type and job.mail_user)


def _format_mail_type(mail_type: int) -> str:
    """Format mail flag bits as comma-separated event names, such as `BEGIN,END`."""
    return ",".join(name for name, flag in _MAIL.items() if mail_type & flag)


FIELDS = (
    JobField("mail_user", option=with_arg("mail_user"), update=Update("MailU[ser]"),
        show=new_line("MailUser", text=lambda job, view: job.mail_user if _sends_mail(job) else None)),
    JobField("mail_type", option=with_arg("mail_type"), parse=_parse_mail_type,
        update=Update("MailT[ype]", _parse_mail_type_update),
        show=same_line("MailType",
            text=lambda job, view: _format_mail_type(job.mail_type) if _sends_mail(job) else None)),
)  # fmt: skip
