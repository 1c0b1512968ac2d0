"""The blocking work of one REST request: parsing it, making its RPCs and deciding where to convert the replies."""

import re
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any
from urllib.parse import parse_qs, unquote_plus

import msgspec
from starlette.requests import Request

from flurm.web.auth import HttpUser, PersistentRpcError
from flurm.web.rest_api.packed import PackedReply, Rpc
from protocol.errno import Errno

if TYPE_CHECKING:
    from flurm.rest.calls import ApiCall
    from flurm.web.rest_api.execution import ApiRequest, ApiResponse


JSON, YAML = "application/json", "application/yaml"
MAX_IN_PROCESS_BYTES = {JSON: 128 << 10, YAML: 8 << 10}
"""The size of a GET request's RPC replies up to which the controller converts them itself, in some 20 ms."""
_FORM, _FIRST_FIELD = "application/x-www-form-urlencoded", re.compile(rb"[\w%+]+=")
_MAX_FIELDS = 10_000


class _LargeReplyError(Exception):
    """Interrupts an operation whose RPC replies are too large to convert in the controller."""


class RestExchange:
    """One REST request of an authenticated user. The creator must call `close()`.

    If an operation is interrupted to run again in the REST worker, it gets the replies that it has already received
    once more. No RPC is made twice.
    """

    api_request: ApiRequest
    """Set by `execute`."""

    def __init__(self, user: HttpUser, request: Request, body: bytes) -> None:
        """Hold a REST request for later execution, and choose JSON or YAML from its Accept header."""
        self.user, self._request, self._body = user, request, body
        accepted = request.headers.get("Accept", "")
        self.media_type = YAML if "yaml" in accepted and "json" not in accepted else JSON
        self._call: ApiCall | None = None
        self._replies: deque[PackedReply] = deque()
        self._may_interrupt = False

    @property
    def reply_bytes(self) -> int:
        """The size of the replies that are kept for the operation's second run."""
        return sum(len(reply.body) for reply in self._replies)

    def execute(self, *, may_hand_over: bool) -> ApiResponse | None:
        """Execute the request, or return None if the REST worker should. Raises `PersistentRpcError`."""
        from flurm.web.rest_api.execution import ApiRequest, ApiResponse, check_route

        user, method, path = self.user, self._request.method, self._request.scope["path"]
        if upgrader := user.system.env.upgrader:
            upgrader.loader.cache_sources()  # A REST worker's code is compared with what was imported above.
        check_route(method, path)
        query, body, source = _parse_query(self._request), self._decode_body(), "{}:{}".format(*user.peer)
        self.api_request = ApiRequest(method, path, query, body, self.media_type == YAML, source, user.uid, user.gid)
        self._may_interrupt = may_hand_over
        try:
            response = ApiResponse(self.api_request, self._create_call)
        except _LargeReplyError:
            return None
        finally:
            self._may_interrupt = False
        self._replies.clear()
        return response

    def fetch(self, rpc: Rpc) -> PackedReply:
        """Return the reply to a GET operation's next RPC. Raises `PersistentRpcError` or UnreachableError."""
        if not self._may_interrupt:
            return self._replies.popleft() if self._replies else self._send(rpc)
        self._replies.append(reply := self._send(rpc))
        if self.reply_bytes > MAX_IN_PROCESS_BYTES[self.media_type]:
            raise _LargeReplyError
        return reply

    def close(self) -> None:
        """Release the replies and the accounting connection."""
        self._replies.clear()
        if self._call is not None:
            self._call.close()

    def _create_call(self, version: int) -> ApiCall:
        """Return the state for one run of the operation."""
        from flurm.rest.calls import ApiCall
        from flurm.web.rest_api.execution import PackedCall

        user, config = self.user, self.user.system.env.config
        self._call = self._call or ApiCall(version, config, partial(user.ask, lazily=True), user.signer)
        return PackedCall(version, config, self.fetch, user.signer) if self._request.method == "GET" else self._call

    def _send(self, rpc: Rpc) -> PackedReply:
        """Make an RPC as the user."""
        if rpc.version is not None:
            return self.user.ask_packed(rpc.msg_type, rpc.record, rpc.version)
        assert self._call is not None
        connection = self._call.accounting_connection()
        msg_type, body = connection.ask_packed(rpc.msg_type, rpc.record)
        return PackedReply(msg_type, connection.version, body)

    def _decode_body(self) -> Any:
        """Decode the body as YAML or a form if Content-Type says so, or else as JSON. Return None if empty."""
        content_type = self._request.headers.get("Content-Type", "")
        decode: Callable[[str], Any]
        if "yaml" in content_type:
            from flurm.rest import yaml_bodies

            format_name, decode = "YAML", yaml_bodies.parse_yaml_body
        # Also check the content, because curl labels every body as a form by default.
        elif content_type.startswith(_FORM) and _FIRST_FIELD.match(self._body):
            format_name, decode = "form", _parse_form
        else:
            format_name, decode = "JSON", msgspec.json.decode
        try:
            return decode(self._body.decode("utf-8-sig")) if self._body.strip() else None
        except (msgspec.DecodeError, ValueError, RecursionError) as error:
            raise PersistentRpcError(
                Errno.ESLURM_REST_FAIL_PARSING, f"cannot parse the request body as {format_name}: {error}"
            ) from error


def _parse_query(request: Request) -> dict[str, Any]:
    """Parse the query string. A repeated key gives a list, and a key without `=` gives True."""
    bare = {
        unquote_plus(field) for field in request.scope["query_string"].decode("latin-1").split("&") if "=" not in field
    }
    values: dict[str, list[str]] = {}
    for key, value in request.query_params.multi_items():
        values.setdefault(key, []).append(value)
    return {key: items if len(items) > 1 else items[0] or key in bare or "" for key, items in values.items()}


def _parse_form(form: str) -> dict[str, Any]:
    """Parse a URL-encoded form. A repeated key gives a list. Raises ValueError."""
    fields = parse_qs(form.rstrip("\r\n"), keep_blank_values=True, errors="strict", max_num_fields=_MAX_FIELDS)
    return {key: values if len(values) > 1 else values[0] for key, values in fields.items()}
