"""`scontrol token`: tokens of users (auth/jwt), for themselves or, from a privileged user, for anybody.

As slurmctld answers it: nobody checks whether the user exists, and a lifespan with the highest bit set is none. 0 s
mean half an hour, or `max_token_lifespan` where that is less. That limit and `disable_token_creation` bind everybody
who is not privileged.

A token that is requested with another token ends when that one expires or is logged out, even for root.
"""

from __future__ import annotations

import errno

from flurm.bridge.calls import Answer, Call, for_jobs
from flurm.bridge.context import Context
from flurm.bridge.replies import number
from flurm.config import Config
from flurm.core.commands import EndLogin
from protocol.auth import CredentialError, make_user_token
from protocol.auth.jwt import DEFAULT_LIFESPAN_S, MAX_USER_NAME
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.logout import Logout
from protocol.messages import ForwardData, TokenRequest, TokenResponse
from protocol.versions import Version

__all__ = ["answer", "end_login"]

_LONGEST_S = 0x7FFFFFFF


def answer(request: TokenRequest, context: Context) -> Answer:
    """The reply to REQUEST_AUTH_TOKEN: a token, or an error number where there is no key or no right to it.

    Without a key 22.05 gives an empty token, 24.11 says that the plugin is not there.
    """
    authority, config, asker_name = context.authority, context.config, context.names.user(context.uid)
    user_name = request.username or asker_name
    if authority is None or (authority.jwt_key is None and context.version > Version.V22_05):
        return number(Errno.ESLURM_PLUGIN_NOT_LOADED)
    if not authority.is_privileged(context.uid) and (refusal := _refusal(request, asker_name, config)):
        return number(refusal)
    if user_name is None:
        return number(Errno.ESLURM_USER_ID_MISSING)
    if authority.jwt_key is None:
        return MessageType.RESPONSE_AUTH_TOKEN, TokenResponse(token=None)
    if request.lifespan > _LONGEST_S or len(user_name) > MAX_USER_NAME:
        return number(Errno.ESLURM_AUTH_UNABLE_TO_GENERATE_TOKEN)
    try:
        ancestors = authority.lineage_of(context.token, context.now_s) if context.token else []
    except CredentialError:  # The token has ended since the request was authenticated.
        return number(Errno.SLURM_PROTOCOL_AUTHENTICATION_ERROR)
    usual_s = min(DEFAULT_LIFESPAN_S, config.max_token_lifespan or DEFAULT_LIFESPAN_S)
    token = make_user_token(authority.jwt_key, user_name, context.now_s, request.lifespan or usual_s, ancestors)
    return MessageType.RESPONSE_AUTH_TOKEN, TokenResponse(token=token)


def end_login(request: ForwardData, context: Context) -> Answer | Call:
    """REQUEST_FORWARD_DATA, as FLURM's own request to end a login of the sender's (`protocol.logout`)."""
    if (logout := Logout.at(request.address)) is None:
        return number(errno.EINVAL)
    if context.cluster.machine_version < 2:
        return number(Errno.ESLURM_NOT_SUPPORTED)
    return for_jobs(EndLogin(context.uid, *logout, now_s=context.now_s))


def _refusal(request: TokenRequest, asker_name: str | None, config: Config) -> Errno | None:
    """Why a user who is not privileged gets no such token."""
    if config.disable_token_creation:
        return Errno.ESLURM_ACCESS_DENIED
    if request.username and request.username != asker_name:
        return Errno.ESLURM_USER_ID_MISSING
    if config.max_token_lifespan and request.lifespan > config.max_token_lifespan:
        return Errno.ESLURM_INVALID_TIME_LIMIT
    return None
