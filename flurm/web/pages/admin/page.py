"""The page that shows an administration form, and the handler that submits it."""

from collections.abc import Callable
from typing import Any
from urllib.parse import quote

from starlette.responses import RedirectResponse, Response

from flurm.bridge.reservations import may_delete_reservation
from flurm.client.errors import CommandError
from flurm.client.sacctmgr.changes import NothingChangedError
from flurm.core.outcome import is_administrator, is_operator
from flurm.core.records.name_case import ascii_lower
from flurm.net.rpc import UnreachableError
from flurm.web.auth import PersistentRpcError
from flurm.web.pages import render
from flurm.web.pages.accounts import may_change_account, may_manage_account
from flurm.web.pages.admin import sacctmgr, scontrol
from flurm.web.pages.admin.forms import AdminForm, Submission, Values
from flurm.web.pages.handlers import Form
from flurm.web.pages.request import PageError, PageRequest, safe_redirect_path
from protocol.errno import Errno
from protocol.errors import EncodeError

ADMIN_FORMS = scontrol.FORMS | sacctmgr.FORMS
MAX_VALUE_LENGTH = 64 << 10
_DENIED = (Errno.ESLURM_ACCESS_DENIED, Errno.ESLURM_USER_ID_MISSING, Errno.ESLURM_COORD_NO_INCREASE_JOB_LIMIT)
_ALLOWED = {
    "administrators": ("drain-nodes", "move-jobs", "resume-nodes", "create-qos", "change-qos", "delete-qos"),
    "operators": ("create-reservation", "change-reservation", "delete-reservation"),
    "operators and the coordinators of the parent account": ("create-account", "change-account", "delete-account"),
    "operators and the account's coordinators": (
        "add-users", "change-user", "remove-user", "add-coordinators", "remove-coordinator",
    ),
    "operators and that user": ("set-default-account",),
}  # fmt: skip
WHO_MAY = {form: who for who, forms in _ALLOWED.items() for form in forms}
"""The callers that the refusal of each form names. The controller and accounting make the decision."""
_UNANSWERED = (Errno.SLURM_PROTOCOL_SOCKET_IMPL_TIMEOUT, Errno.SLURM_COMMUNICATIONS_RECEIVE_ERROR)
_OUTCOME_UNKNOWN = "If you submitted a change, check whether it was made before you try again."


async def gather(page: PageRequest) -> None:
    """Fetch the current values of the object that the form changes, once per request. Raises PageError."""
    form, user = _find_form(page), page.require_user()
    if (load := form.load) is not None and "before" not in page.gathered:
        page.gathered["before"] = await _run_as(page, lambda: load(user, _target(page, form)))


def view(page: PageRequest) -> dict[str, Any]:
    """Return the template values of a form that has not been submitted yet."""
    form, before = _find_form(page), page.gathered.get("before", {})
    return {
        "form": form,
        "target": _target(page, form),
        "before": before,
        "entered": before if form.load else page.query,
        "back": _back_url(page, form),
        "failure": None,
        "may_submit": _is_offered(page),
        "who_may": WHO_MAY[page.request.path_params["form"]],
    }


def _is_offered(page: PageRequest) -> bool:
    """Return whether to show the form's button, as `WHO_MAY` describes it."""
    context, name, query = page.context, page.request.path_params["form"], page.query
    if name in _ALLOWED["administrators"]:
        return is_administrator(context.cluster, context.uid)
    if is_operator(context.cluster, context.uid):
        return True
    match name:
        case "delete-reservation":
            reservation = context.cluster.reservations.get(query.get("reservation", ""))
            return reservation is not None and may_delete_reservation(reservation, context)
        case "create-reservation" | "change-reservation":
            return False
        case "set-default-account":
            return ascii_lower(query.get("user", "")) == ascii_lower(page.require_user().name)
        case "create-account":
            return may_manage_account(page, query.get("Parent", "root"))
        case "change-account" | "delete-account":
            return may_change_account(page, query.get("account", ""))
    return may_manage_account(page, query.get("account", ""))


async def submit_form(page: PageRequest, posted: Form) -> Response:
    """Send a form's request as the logged-in user and redirect, or show the form again with the error."""
    form, user = _find_form(page), page.require_user()
    entered = {field.name: posted.get(field.name, "").strip() for field in form.fields}
    before = {name: posted.get(f"before-{name}", "").strip() for name in entered if form.load}
    changes = {name: value for name, value in entered.items() if value != before.get(name, "")}
    try:
        _check_values(form, entered, before)
        if changes or not form.load:
            await _run_as(page, lambda: form.apply(user, Submission(_target(page, form), changes, before)))
    except PageError as error:
        values, status = view(page) | {"before": before, "entered": entered, "failure": error}, error.status
        return await page.compute(lambda: render.render_page(page, "admin", values, status))
    return RedirectResponse(_back_url(page, form), 303)


def _find_form(page: PageRequest) -> AdminForm:
    if (form := ADMIN_FORMS.get(page.request.path_params["form"])) is None:
        raise PageError(404, "Page not found")
    if page.user and not page.may_administer:
        raise PageError(403, "Administration is not available from a laptop", "Run `flurm login` on a cluster host.")
    return form


def _target(page: PageRequest, form: AdminForm) -> Values:
    return {name: page.query.get(name, "") for name in form.target}


def _back_url(page: PageRequest, form: AdminForm) -> str:
    quoted = {name: quote(value, safe="") for name, value in _target(page, form).items()}
    return safe_redirect_path(page.query.get("back") or form.back.format_map(quoted))


def _check_values(form: AdminForm, entered: Values, before: Values) -> None:
    """Raise PageError for a missing value, or one that could not be a command's argument."""
    for field in form.fields:
        value = entered[field.name]
        if field.is_required and not value:
            raise PageError(400, "Nothing was changed", f"{field.name} is required.")
        if "\0" in value or max(len(value), len(before.get(field.name, ""))) > MAX_VALUE_LENGTH:
            raise PageError(400, "Nothing was changed", f"{field.name} is too long or contains a null character.")


async def _run_as[T](page: PageRequest, work: Callable[[], T]) -> T:
    """Run blocking requests within the user's rate limit, and raise their errors as PageError."""
    user = page.require_user()
    try:
        await user.throttle("web UI administration")
        return await user.run_in_thread(work)
    except (CommandError, NothingChangedError, EncodeError, ValueError) as error:
        lines = str(error).removeprefix("scontrol: error: ").splitlines()
        raise PageError(400, "Nothing was changed", *lines) from None
    except UnreachableError:
        raise PageError(503, "Accounting storage is not responding", _OUTCOME_UNKNOWN) from None
    except PersistentRpcError as error:
        if error.code in _UNANSWERED:
            raise PageError(503, "The controller is not responding", _OUTCOME_UNKNOWN) from None
        if error.code not in _DENIED:
            raise PageError(409, "The request failed", *str(error).splitlines()) from None
        is_explained = error.text or error.code == Errno.ESLURM_COORD_NO_INCREASE_JOB_LIMIT
        rule = f"Only {WHO_MAY[page.request.path_params['form']]} may do this."
        raise PageError(403, "Permission denied", rule, *(str(error).splitlines() if is_explained else ())) from None
