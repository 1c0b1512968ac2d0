"""An actor for the tests of isolation. Its OS process imports this module, so it imports little itself."""

import os
import time

import structlog

from flurm.otp import GenServer, Ignore, NoReply, Ok, Reply, Stop, StopInit


class Isolated(GenServer):
    """A server in its own OS process that records casts and info messages, and runs the named methods on request."""

    isolated = True

    def init(self, args):
        self.trap_exit(bool(args.get("trap")))
        self.witness = args.get("witness")
        if args.get("init") == "raise":
            raise ValueError("bad init")
        return {"ignore": Ignore(), "stop": StopInit("not today")}.get(args.get("init"), Ok([]))

    def handle_call(self, request, sender, state):
        name, *args = (request,) if isinstance(request, str) else request
        result = getattr(self, f"do_{name}")(sender, state, *args)
        return result if isinstance(result, NoReply | Stop) else Reply(result, state)

    def handle_cast(self, message, state):
        return NoReply([*state, message])

    handle_info = handle_continue = handle_cast

    def terminate(self, reason, state):
        if self.witness:
            self.cast(self.witness, ("terminated", str(reason)))

    def format_status(self, state):
        return {"seen": len(state)}

    def do_pid(self, sender, state):
        return os.getpid()

    def do_seen(self, sender, state):
        return state

    def do_echo(self, sender, state, value):
        return value

    def do_method(self, sender, state, name, *args):
        return getattr(self, name)(*args)

    def do_epoch(self, sender, state):
        return self.epoch

    def do_boom(self, sender, state):
        raise ValueError("boom")

    def do_stop(self, sender, state):
        return Stop("normal", state, reply="bye")

    def do_unpicklable(self, sender, state):
        return lambda: None

    def do_spin(self, sender, state):
        while True:
            pass

    def do_continue(self, sender, state):
        self.reply(sender, None)
        return NoReply(state, continue_="continued", timeout_s=0.01)

    def do_relay(self, sender, state, target, request, delay_s=0):
        def relay():
            time.sleep(delay_s)
            self.reply(sender, self.call(target, request))

        self.system.beside(relay)
        return NoReply(state)

    def do_write(self, sender, state, sock):
        with sock:
            sock.sendall(b"from the child")

    def do_log(self, sender, state):
        structlog.get_logger().warning("something happened", count=3)
