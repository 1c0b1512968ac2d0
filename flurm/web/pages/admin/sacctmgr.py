"""The administration forms for accounts, users and QOS. Each runs one sacctmgr command and commits it.

Changes to associations are limited to this cluster, because the pages show no others.
"""

from collections.abc import Callable, Iterable
from typing import Any

from flurm.client.accounting.connection import AccountingClient, split_commas, strip_quotes
from flurm.client.sacctmgr import fields
from flurm.client.sacctmgr.changes import request_change
from flurm.client.value_formats import slurm_duration
from flurm.core.outcome import is_operator
from flurm.slurm import name_service
from flurm.web.auth import HttpUser
from flurm.web.pages import registry
from flurm.web.pages.admin.forms import AdminForm, Field, Submission, Values, to_tres_list
from flurm.web.pages.registry import ASSOCIATION_LIMITS, QOS_SETTINGS
from flurm.web.pages.request import PageError
from protocol import messages as wire
from protocol.constants import DbdMessageType as Dbd

MAX_USERS = 1000
_KINDS = {spec.keyword: spec.kind for spec in (*ASSOCIATION_LIMITS, *QOS_SETTINGS)}
_CLEARED_BY_EMPTY_VALUE = (fields.TEXT, fields.QOS_LIST, fields.PREEMPT_LIST, fields.PREEMPT_MODE)
_EXAMPLES = {
    fields.TRES: "gpus=2,cpus=64,mem=256G", fields.MINUTES: "2-00:00:00", fields.QOS_LIST: "normal,high",
    fields.QOS_FLAGS: "DenyOnLimit",
}  # fmt: skip
_COMMON_KEYWORDS = {
    "Description", "FairShare", "Priority", "GrpJobs", "GrpTRES", "MaxJobs", "MaxSubmitJobs", "MaxTRESPerJob",
    "MaxWallDurationPerJob", "QOSLevel", "DefaultQOS", "MaxTRESPerUser", "MaxJobsPerUser", "Flags",
}  # fmt: skip


def _command(template: str) -> Callable[[HttpUser, Submission], None]:
    """Return a function that runs a sacctmgr command, with the form's edited fields as further arguments."""

    def run(user: HttpUser, submission: Submission) -> None:
        _check_target(submission.target)
        _check_users_exist(submission.changes.get(_USERS.name, ""))
        with registry.connect_as(user) as client:
            verb, *args = (word.format(cluster=client.cluster, **submission.target) for word in template.split())
            for keyword, text in submission.changes.items():
                args.append(f"{keyword}={_new_value(keyword, submission.before.get(keyword, ''), text)}")
            request_change(verb, args, client)
            client.call(Dbd.DBD_FINI, wire.DbdFini(commit=1))

    return run


def _check_target(target: Values) -> None:
    """Raise ValueError for a name that sacctmgr would read as another name, as several or as none."""
    for kind, name in target.items():
        if (name or kind != "partition") and (split_commas(strip_quotes(name)) != [name] or not name.isprintable()):
            raise ValueError(f"“{name}” is not the name of a single {kind}.")


def _check_users_exist(text: str) -> None:
    """Raise ValueError for a name that no host knows. sacctmgr would ask before it adds one."""
    names = split_commas(strip_quotes(text))
    if len(names) > MAX_USERS:
        raise ValueError(f"A form takes at most {MAX_USERS} users.")
    for name in names:
        if not (name_service.user_exists(name) or (name.islower() and name_service.uid_ignoring_case(name))):
            raise ValueError(f"There is no user “{name[:80]}”. Check the spelling, or create the user first.")


def _new_value(keyword: str, before: str, after: str) -> str:
    """Return the sacctmgr value that changes a field from `before` to `after`. -1 clears a limit."""
    kind = _KINDS.get(keyword, fields.TEXT)
    if kind is fields.TRES:  # The server keeps the limits on any TRES that a request does not name.
        after = to_tres_list(after)
        old, new = ({item.partition("=")[0].lower(): item for item in split_commas(text)} for text in (before, after))
        edits = [new.get(name, f"{name}=-1") for name in old | new if old.get(name) != new.get(name)]
        return ",".join(edits) or after
    if kind is fields.MINUTES:
        after = slurm_duration(after)
    return after if after or kind in _CLEARED_BY_EMPTY_VALUE else "-1"


def _delete_account(user: HttpUser, submission: Submission) -> None:
    """Delete an account's associations in this cluster, and the account itself if no other cluster has it."""
    _check_target(submission.target)
    with registry.connect_as(user) as client:
        records = client.fetch_items(Dbd.DBD_GET_ASSOCS, wire.DbAssocCond([submission.target["account"]]))
    sees_all = is_operator(user.system.env.published.cluster, user.uid)
    is_only_here = sees_all and {record.cluster for record in records} == {client.cluster}
    _command("delete account names={account}" + ("" if is_only_here else " cluster={cluster}"))(user, submission)


def _load_association(user: HttpUser, target: Values) -> Values:
    """Return the field values of an account, or of one of its users. Raises PageError."""
    with registry.connect_as(user) as client:
        record = _find_association(client, target, inherits=False)
        # The stored list may consist of edits such as `+high`, whereas the form replaces the whole list.
        record.qos_list = _find_association(client, target, inherits=True).qos_list
        values = registry.format_settings(ASSOCIATION_LIMITS, record, client)
        if not record.user and (account := registry.fetch_account(client, target["account"])):
            values |= registry.format_settings(fields.ACCOUNT_FIELDS, account, client)
        return values | {"Parent": record.parent_acct or ""}


def _find_association(client: AccountingClient, target: Values, *, inherits: bool) -> Any:
    account, user, partition = (target.get(key, "") for key in ("account", "user", "partition"))
    for record in registry.fetch_associations(client, inherits=inherits, acct_list=[account], user_list=[user]):
        if (record.acct, record.user or "", record.partition or "") == (account, user, partition):
            return record
    raise PageError(404, "Association not found")


def _load_qos(user: HttpUser, target: Values) -> Values:
    with registry.connect_as(user) as client:
        for record in client.fetch_items(Dbd.DBD_GET_QOS, wire.DbQosCond(name_list=[target["qos"]])):
            if record.name == target["qos"]:
                return registry.format_settings(QOS_SETTINGS, record, client)
    raise PageError(404, "QOS not found")


def _form_fields(specs: Iterable[fields.FieldSpec]) -> tuple[Field, ...]:
    return tuple(
        Field(spec.keyword, _EXAMPLES.get(spec.kind, ""), is_advanced=spec.keyword not in _COMMON_KEYWORDS)
        for spec in specs
    )


_NAME, _USERS = Field("Name", is_required=True), Field("Users", "ann,ben", is_required=True)
_LIMIT_FIELDS, _QOS_FIELDS = _form_fields(ASSOCIATION_LIMITS), _form_fields(QOS_SETTINGS)
_ACCOUNT_FIELDS = Field("Parent", "root"), Field("Description"), Field("Organization"), *_LIMIT_FIELDS
_ACCOUNT_PAGE = "/accounts?account={account}"
_USER_TARGET = "account", "user", "partition"
_USER_FILTER = "user where names={user} account={account} cluster={cluster} partition='{partition}'"
_LIMIT_HINT = "Empty a field to remove its limit. The limits of parent accounts then apply."
FORMS = {
    "create-account": AdminForm(
        "Create account", _command("add account cluster={cluster}"), "/accounts", fields=(_NAME, *_ACCOUNT_FIELDS)
    ),
    "change-account": AdminForm(
        "Change account",
        _command("modify account where names={account} cluster={cluster} set"),
        _ACCOUNT_PAGE,
        ("account",),
        _ACCOUNT_FIELDS,
        _load_association,
        _LIMIT_HINT,
    ),
    "delete-account": AdminForm(
        "Delete account",
        _delete_account,
        "/accounts",
        ("account",),
        hint="The associations of its users and subaccounts are deleted too. The job history is kept.",
        is_destructive=True,
    ),
    "add-users": AdminForm(
        "Add users",
        _command("add user account={account} cluster={cluster}"),
        _ACCOUNT_PAGE,
        ("account",),
        (_USERS, Field("Partitions"), *_LIMIT_FIELDS),
    ),
    "change-user": AdminForm(
        "Change limits",
        _command(f"modify {_USER_FILTER} set"),
        _ACCOUNT_PAGE,
        _USER_TARGET,
        _LIMIT_FIELDS,
        _load_association,
        _LIMIT_HINT,
    ),
    "set-default-account": AdminForm(
        "Set default account",
        _command("modify user where names={user} cluster={cluster} set DefaultAccount={account}"),
        _ACCOUNT_PAGE,
        ("account", "user"),
        hint="The user's new jobs are charged to this account unless they name another.",
    ),
    "remove-user": AdminForm(
        "Remove user",
        _command(f"delete {_USER_FILTER}"),
        _ACCOUNT_PAGE,
        _USER_TARGET,
        hint="A user who has no other association is deleted from accounting. The job history is kept.",
        is_destructive=True,
    ),
    "add-coordinators": AdminForm(
        "Add coordinators",
        _command("add coordinator account={account}"),
        _ACCOUNT_PAGE,
        ("account",),
        (_USERS,),
        hint="Coordinators manage the users, subaccounts and jobs of an account.",
    ),
    "remove-coordinator": AdminForm(
        "Remove coordinator",
        _command("delete coordinator account={account} names={user}"),
        _ACCOUNT_PAGE,
        ("account", "user"),
        is_destructive=True,
    ),
    "create-qos": AdminForm("Create QOS", _command("add qos"), "/qos", fields=(_NAME, *_QOS_FIELDS)),
    "change-qos": AdminForm(
        "Change QOS",
        _command("modify qos where names={qos} set"),
        "/qos",
        ("qos",),
        _QOS_FIELDS,
        _load_qos,
        "Empty a field to remove its limit.",
    ),
    "delete-qos": AdminForm(
        "Delete QOS",
        _command("delete qos names={qos}"),
        "/qos",
        ("qos",),
        hint="The QOS is also removed from every association that allows it.",
        is_destructive=True,
    ),
}
