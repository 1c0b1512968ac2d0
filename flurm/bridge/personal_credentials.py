"""The handlers that issue login codes, exchange them for personal credentials, and list and revoke those."""

from flurm.bridge.context import Context
from flurm.bridge.handler_results import Action, RpcResponse, to_job_manager
from flurm.bridge.replies import rc_response
from flurm.core import personal_credentials as rules
from flurm.core.commands import IssueLoginCode, RedeemLoginCode, RevokeCredentials
from flurm.core.effects import Rejected
from flurm.core.outcome import is_administrator, is_super_user
from flurm.core.records.enums import Refusal
from flurm.core.records.personal_credentials import PersonalCredential
from flurm.slurm import name_service
from protocol.extensions import encode_reply
from protocol.personal_credentials import (
    CODE_LIFETIME_S,
    ID_LENGTH,
    CredentialInfo,
    IssueRequest,
    ManageRequest,
    RedeemRequest,
    RevokeRequest,
)

REMOTE_ACCESS_OFF = "remote access is off; an administrator turns it on with `flurm remote enable` on a controller"
DAY_S = 86_400


def issue_code(request: IssueRequest, context: Context) -> Action:
    """Accept a one-time code for the caller, or for the user whom root or SlurmUser names."""
    is_privileged = is_super_user(context.cluster, context.uid)
    if not context.config.remote_access:
        return _denied(REMOTE_ACCESS_OFF)
    if context.token:
        return _denied("a login code would outlast the token in SLURM_JWT; unset that variable")
    if context.config.disable_token_creation and not is_privileged:
        return _denied("users may not create tokens on this cluster; ask an administrator for a code")
    ids = name_service.uid_and_gid(context.uid if request.user is None else request.user)
    if request.user is not None and not is_privileged and (ids is None or ids[0] != context.uid):
        return _denied("only root and SlurmUser may issue a code for another user")
    if ids is None or (name := name_service.user_name(ids[0])) is None:
        return Rejected(Refusal.INVALID_ARGUMENT, f"the controller knows no user {request.user or context.uid}")
    if ids[0] == 0:
        return _denied("root cannot log in from outside the cluster; name an ordinary user with --user")
    code = PersonalCredential(ids[0], name, context.now_s, context.now_s + CODE_LIFETIME_S, is_code=True)
    return to_job_manager(IssueLoginCode(context.uid, request.digest, code, now_s=context.now_s))


def redeem_code(request: RedeemRequest, context: Context) -> RpcResponse | Action:
    """Exchange a code for a credential. A wrong code writes nothing to the log."""
    cluster, config, now_s = context.cluster, context.config, context.now_s
    if not config.remote_access:
        return _denied(REMOTE_ACCESS_OFF)
    if rules.find(cluster, request.digest, now_s, is_code=False):
        return rc_response(0)  # The client repeats a request whose response was lost.
    if (code := rules.find(cluster, request.code_digest, now_s, is_code=True)) is None:
        return _denied(rules.INVALID_CODE)
    lifetime_s = config.remote_login_days * DAY_S
    expires_s = now_s + min(lifetime_s, config.max_token_lifespan or lifetime_s)
    return to_job_manager(
        RedeemLoginCode(code.user_id, request.code_digest, request.digest, request.label, expires_s, now_s=now_s)
    )


def manage(request: ManageRequest, context: Context) -> RpcResponse | Action:
    """List or revoke credentials. Other users' exist only for an administrator."""
    sees_all = is_administrator(context.cluster, context.uid)
    visible = {
        digest: item
        for digest, item in context.cluster.personal_credentials.items()
        if item.expires_s > context.now_s and (sees_all or context.is_caller(item.user_id, item.user_name))
    }
    if isinstance(request, RevokeRequest):
        ids = set(request.ids)
        digests = tuple(sorted(digest for digest in visible if digest[:ID_LENGTH] in ids))
        if unknown := ids - {digest[:ID_LENGTH] for digest in digests}:
            text = f"there is no credential {min(unknown)}; `flurm remote credentials` lists them"
            return Rejected(Refusal.INVALID_ARGUMENT, text)
        return to_job_manager(RevokeCredentials(context.uid, digests, now_s=context.now_s))
    if not sees_all and (request.everyone or request.user not in (None, context.names.user(context.uid))):
        return _denied("only an administrator may list another user's credentials")
    rows = [
        CredentialInfo(digest[:ID_LENGTH], item.user_name, item.label, item.created_s, item.expires_s, item.is_code)
        for digest, item in visible.items()
        if request.everyone
        or (item.user_name == request.user if request.user else context.is_caller(item.user_id, item.user_name))
    ]
    rows.sort(key=lambda row: (row.user, row.created_s, row.id))
    return encode_reply(rows)


def _denied(text: str) -> Rejected:
    return Rejected(Refusal.ACCESS_DENIED, text)
