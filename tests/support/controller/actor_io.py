"""Runs an agent pool or an RPC fan-out inside a real actor, as the controller does."""

import contextlib
from functools import partial

from flurm.controller.agent.actor_loop import ActorLoop
from flurm.otp import Dispatcher, GenServer, NoReply, Ok, Reply


class _Host(GenServer):
    dispatched = True

    def init(self, args):
        return Ok(args["create"](ActorLoop(self.system, self.pid)))

    def handle_call(self, function, sender, hosted):
        return Reply(function(hosted), hosted)

    def handle_info(self, callback, hosted):
        callback.run()
        return NoReply(hosted)

    def terminate(self, reason, hosted):
        hosted.close()


class _Proxy:
    """Calls the methods of the hosted object in its actor."""

    def __init__(self, call):
        self.apply = call

    def __getattr__(self, name):
        return lambda *args, **kwargs: self.apply(lambda hosted: getattr(hosted, name)(*args, **kwargs))


@contextlib.contextmanager
def hosted_in_actor(create, *args):
    """Yield a proxy for `create(*args, loop)`, which lives in an actor of its own."""
    system = Dispatcher()
    try:
        pid = system.spawn(_Host, {"create": partial(create, *args)})
        yield _Proxy(partial(system.call, pid, timeout_s=30))
    finally:
        system.stop()
