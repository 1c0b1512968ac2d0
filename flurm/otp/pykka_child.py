"""The adapter that runs an unmodified `pykka.ThreadingActor` as a supervised process.

The process's state is the actor's `__dict__`. A hot upgrade keeps the actor object, because proxies, callbacks and
threads refer to it. Migrated attributes are installed when the process resumes, so a failed upgrade changes none.
"""

import copy
import sys
from collections.abc import Callable
from functools import partial
from typing import Any, Final

import pykka

from flurm.otp.gen_server import GenServer
from flurm.otp.messages import NoReply, Ok, Reply
from flurm.otp.runtime.debugging import Downgrade
from flurm.otp.runtime.sender import Sender
from flurm.otp.specs import resolve_start

Attributes = dict[str, Any]
_PYKKA_ATTRIBUTES: Final = frozenset(vars(pykka.ThreadingActor()))


class PykkaChild(GenServer[Any]):
    """A GenServer that passes calls, casts and info messages to a plain pykka actor's `on_receive`."""

    max_mailbox = sys.maxsize  # Programs written for pykka expect that no request is refused.
    _actor: Any
    _running_code_change: Callable[..., Attributes] | None
    """The running version's `code_change`, which a rollback needs after the class has been patched."""

    def __init__(self, constructor: partial[Any]) -> None:
        """Prepare to run an actor. `constructor` holds its class and its arguments."""
        self._class: Any = constructor.func
        self._constructor = constructor

    def system_attach_actor(self) -> None:
        """Construct the actor with its arguments."""
        args, keywords = self._constructor.args, self._constructor.keywords
        self._actor = self._class.__new__(self._class, *args, **keywords)
        self._process.attach_actor(self._actor, partial(self._actor.__init__, *args, **keywords))
        self._running_code_change = getattr(self._class, "code_change", None)

    def init(self, args: dict[str, Any]) -> Ok:
        """Use the actor's attributes as the state."""
        return Ok(vars(self._actor))

    def handle_call(self, request: Any, sender: Sender, state: Attributes) -> Reply:
        """Reply with the result of `on_receive`."""
        return Reply(self._actor.on_receive(request), state)

    def handle_cast(self, message: Any, state: Attributes) -> NoReply:
        """Pass a cast to `on_receive`."""
        self._actor.on_receive(message)
        return NoReply(state)

    def handle_info(self, message: Any, state: Attributes) -> NoReply:
        """Pass a timer's or other info message to `on_receive`."""
        return self.handle_cast(message, state)

    def code_class(self) -> type[pykka.Actor]:
        """Return the actor's class instead of this adapter's."""
        cls: type[pykka.Actor] = self._class
        return cls

    def format_status(self, state: Attributes) -> Any:
        """Return only the names of the attributes, because their values may be secret."""
        return {"attributes": sorted(self.system_get_state(state))}

    def system_get_state(self, state: Attributes) -> Attributes:
        """Return the actor's attributes without those that belong to pykka."""
        return {name: value for name, value in state.copy().items() if name not in _PYKKA_ATTRIBUTES}

    def system_replace_state(self, change: Callable[[Any], Any], state: Attributes) -> Attributes:
        """Replace the actor's attributes with the result of `change`."""
        self._actor.__dict__ = state = _with_pykka_attributes(change(self.system_get_state(state)), state)
        return state

    def system_new_module(self, start: Any) -> GenServer[Any]:
        """Return an adapter for the same actor with the class of a hot upgrade."""
        server = copy.copy(self)
        server._class = resolve_start(start)
        return server

    def system_code_change(self, old_vsn: Any, state: Attributes, extra: Any) -> Attributes:
        """Migrate the attributes with the newer version's `code_change`, or keep them if it has none."""
        self._actor.__class__ = self._class
        is_rollback = isinstance(old_vsn, Downgrade)
        code_change = self._running_code_change if is_rollback else getattr(self._class, "code_change", None)
        if code_change is None:
            return state
        return _with_pykka_attributes(code_change(self._actor, old_vsn, self.system_get_state(state), extra), state)

    def system_actor(self, state: Attributes) -> pykka.Actor:
        """Give the actor the class and attributes that a hot upgrade has left in place, and return it."""
        actor: pykka.Actor = self._actor
        actor.__class__, actor.__dict__ = self._class, state
        self._running_code_change = getattr(self._class, "code_change", None)
        return actor


def _with_pykka_attributes(new: Attributes, old: Attributes) -> Attributes:
    """Return the attributes `new`, together with pykka's own attributes from `old`."""
    return {**new, **{name: old[name] for name in _PYKKA_ATTRIBUTES}}
