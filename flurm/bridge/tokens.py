"""Issuing (`scontrol token`) and revoking of auth/jwt user tokens.

Users may request tokens for themselves, subject to `max_token_lifespan` and `disable_token_creation`. Privileged users
may request them for any name; as in slurmctld, that user need not exist.
"""

from flurm.bridge.context import Context
from flurm.bridge.handler_results import ManagerCall, RpcResponse, to_job_manager
from flurm.bridge.replies import rc_response
from flurm.config import Config
from flurm.core.commands import AuditAdminRequest, RevokeLogin
from protocol.auth import CredentialError, make_user_token
from protocol.auth.jwt import DEFAULT_LIFESPAN_S, MAX_USER_NAME
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.extensions import LoginAudit, Logout
from protocol.messages import TokenRequest, TokenResponse
from protocol.versions import Version

_MAX_LIFESPAN_S = 0x7FFFFFFF


def issue_token(request: TokenRequest, context: Context) -> RpcResponse:
    """Handle REQUEST_AUTH_TOKEN: return a token, or an error if the key or the permission is missing."""
    authority, config, caller_name = context.authority, context.config, context.names.user(context.uid)
    user_name = request.username or caller_name
    # Without a key, 22.05 returns an empty token and 24.11 reports a missing plugin.
    if authority is None or (authority.jwt_key is None and context.version > Version.V22_05):
        return rc_response(Errno.ESLURM_PLUGIN_NOT_LOADED)
    if not authority.is_privileged(context.uid) and (
        error := _check_unprivileged_request(request, caller_name, config)
    ):
        return rc_response(error)
    if user_name is None:
        return rc_response(Errno.ESLURM_USER_ID_MISSING)
    if authority.jwt_key is None:
        return MessageType.RESPONSE_AUTH_TOKEN, TokenResponse(token=None)
    # As in slurmctld, a lifespan with the highest bit set is invalid.
    if request.lifespan > _MAX_LIFESPAN_S or len(user_name) > MAX_USER_NAME:
        return rc_response(Errno.ESLURM_AUTH_UNABLE_TO_GENERATE_TOKEN)
    key = authority.jwt_key.get_signing_key()  # If it changes now, the new key must not extend an old token.
    try:
        # A token requested with another token ends when that one expires or is logged out, even for root.
        ancestors = authority.get_token_lineage(context.token, context.now_s) if context.token else []
    except CredentialError:  # The token has ended since the request was authenticated.
        return rc_response(Errno.SLURM_PROTOCOL_AUTHENTICATION_ERROR)
    # A lifespan of 0 means half an hour, or max_token_lifespan if that is shorter.
    default_s = min(DEFAULT_LIFESPAN_S, config.max_token_lifespan or DEFAULT_LIFESPAN_S)
    token = make_user_token(key, user_name, context.now_s, request.lifespan or default_s, ancestors)
    return MessageType.RESPONSE_AUTH_TOKEN, TokenResponse(token=token)


def audit_login(login: LoginAudit, context: Context) -> RpcResponse | ManagerCall:
    """Add a `LoginAudit` to the audit trail."""
    details: dict[str, object] = {"issuer": login.issuer, "subject": login.subject}
    return to_job_manager(AuditAdminRequest(login.uid, "OpenID", details, now_s=context.now_s))


def end_login(logout: Logout, context: Context) -> RpcResponse | ManagerCall:
    """Log out one of the caller's sessions."""
    return to_job_manager(RevokeLogin(context.uid, logout.issued_s, logout.expires_s, now_s=context.now_s))


def _check_unprivileged_request(request: TokenRequest, caller_name: str | None, config: Config) -> Errno | None:
    """Return the error code if an unprivileged user may not have this token, otherwise None."""
    if config.disable_token_creation:
        return Errno.ESLURM_ACCESS_DENIED
    if request.username and request.username != caller_name:
        return Errno.ESLURM_USER_ID_MISSING
    if config.max_token_lifespan and request.lifespan > config.max_token_lifespan:
        return Errno.ESLURM_INVALID_TIME_LIMIT
    return None
