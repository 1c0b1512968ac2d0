"""Supervise two plain pykka actors, crash one, and watch both restart."""

import logging
import queue

import pykka
import structlog

from flurm.otp import REST_FOR_ONE, Child, RuntimeEvent, Supervisor, System


class Stock(pykka.ThreadingActor):
    """An actor that counts the items in stock."""

    def __init__(self, items: int) -> None:
        """Start with a number of items."""
        super().__init__()
        self.items = items

    def on_receive(self, message: int) -> int:
        """Take items from the stock, and return how many are left."""
        if message > self.items:
            raise ValueError(f"cannot take {message} of {self.items} items")
        self.items -= message
        return self.items


class Shop(pykka.ThreadingActor):
    """An actor that sells from the stock."""

    def on_start(self) -> None:
        """Look up the stock actor."""
        (self._stock,) = pykka.ActorRegistry.get_by_class(Stock)

    def sell(self, count: int) -> str:
        """Sell items and return a receipt."""
        return f"sold {count}, {self._stock.ask(count)} left"


# The shop holds a reference to the stock, so it must restart whenever the stock does.
TREE = Supervisor(REST_FOR_ONE, children=(Child("stock", Stock, {"items": 10}), Child("shop", Shop)))


def main() -> None:
    """Run the application."""
    # Remove this line to see the crash and supervisor reports.
    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(logging.CRITICAL))
    system: System[object] = System()
    system.start(TREE, name="root")
    print(system.actor_ref("shop").proxy().sell(3).get())

    events: queue.SimpleQueue[RuntimeEvent] = queue.SimpleQueue()
    system.observers.append(events.put)
    system.actor_ref("stock").tell(100)  # No caller can receive the exception, so the actor crashes.
    while (event := events.get()).kind != "started" or event.name != "shop":
        if event.kind == "exited":
            print(f"{event.name} exited: {event.reason}")

    print(system.actor_ref("shop").proxy().sell(1).get())
    system.stop()


if __name__ == "__main__":
    main()
