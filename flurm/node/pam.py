"""A job step's PAM session (UsePAM), through ctypes bindings for Linux-PAM.

As in slurmd, a step establishes credentials and opens a session of the service "slurm". It does not authenticate, check
the account or export the modules' variables. Modules act on the calling process, and may block or crash it, so the
session belongs to the child of the stepd that forks the tasks (see `spank.host`).
"""

import contextlib
import ctypes
import os
import socket
from collections import deque
from ctypes import CFUNCTYPE, POINTER, byref, c_char_p, c_int, c_void_p
from typing import Any

from flurm.portable import files

SERVICE = "slurm"
_LIBRARY = "libpam.so.0"
_RHOST, _RUSER = 4, 8
_ESTABLISH_CRED, _DELETE_CRED = 2, 4
_ERROR_MESSAGE, _TEXT_INFO = 3, 4
_BUFFER_ERROR, _CONVERSATION_ERROR = 5, 19
_MAX_MESSAGES, _MAX_MESSAGE_LENGTH = 3, 300


class PamError(Exception):
    """libpam is missing, or the PAM stack has refused a call."""


class _Message(ctypes.Structure):
    """`struct pam_message`."""

    _fields_ = (("style", c_int), ("text", c_char_p))


class _Response(ctypes.Structure):
    """`struct pam_response`."""

    _fields_ = (("text", c_char_p), ("code", c_int))


_Converse = CFUNCTYPE(c_int, c_int, POINTER(POINTER(_Message)), POINTER(c_void_p), c_void_p)


class _Conversation(ctypes.Structure):
    """`struct pam_conv`."""

    _fields_ = (("function", _Converse), ("data", c_void_p))


class PamSession:
    """An open PAM session in this process."""

    def __init__(self, user: str) -> None:
        """Open a session for the user. Raises PamError, with the last messages of the modules."""
        try:
            self._c = ctypes.CDLL(_LIBRARY, ctypes.RTLD_GLOBAL)
        except OSError as error:
            raise PamError(str(error)) from error
        self._c.pam_strerror.restype, self._c.calloc.restype = c_char_p, c_void_p
        self._handle, self._conversation = c_void_p(), _Conversation(_Converse(self._converse))
        self._messages: deque[str] = deque(maxlen=_MAX_MESSAGES)
        name, inherited_fds = os.fsencode(user), {*files.list_open_fds()}
        self._check("start", self._c.pam_start(SERVICE.encode(), name, byref(self._conversation), byref(self._handle)))
        with contextlib.ExitStack() as undo:
            undo.callback(self._c.pam_end, self._handle, 0)
            self._call("set_item", _RUSER, name)
            self._call("set_item", _RHOST, socket.gethostname().encode())
            self._call("setcred", _ESTABLISH_CRED)
            undo.callback(self._c.pam_setcred, self._handle, _DELETE_CRED)
            self._call("open_session", 0)
            self._undo = undo.pop_all()
        for fd in {*files.list_open_fds()} - inherited_fds:  # Modules open them as root.
            with contextlib.suppress(OSError):
                os.set_inheritable(fd, False)

    def close(self) -> None:
        """Close the session and delete its credentials. Raises PamError."""
        with self._undo:
            self._call("close_session", 0)

    def _call(self, name: str, *arguments: object) -> None:
        self._messages.clear()
        self._check(name, getattr(self._c, f"pam_{name}")(self._handle, *arguments))

    def _check(self, name: str, status: int) -> None:
        if status:
            reason = self._c.pam_strerror(self._handle, status).decode(errors="replace")
            raise PamError("; ".join([f"pam_{name}: {reason}", *self._messages]))

    def _converse(self, count: int, messages: Any, responses: Any, data: int | None) -> int:
        """Keep the modules' messages, and refuse prompts, which nobody can answer."""
        for message in (entry.contents for entry in messages[:count]):
            if message.style not in (_ERROR_MESSAGE, _TEXT_INFO):
                return _CONVERSATION_ERROR
            self._messages.append((message.text or b"").decode(errors="replace").strip()[:_MAX_MESSAGE_LENGTH])
        if responses:
            responses[0] = self._c.calloc(ctypes.c_size_t(count), ctypes.c_size_t(ctypes.sizeof(_Response)))
            return 0 if responses[0] else _BUFFER_ERROR
        return 0
