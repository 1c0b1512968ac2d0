"""A seeded generator of supervision trees."""

import itertools
import random

from tests.support.otp.supervision_model import SIMPLE, ChildSpec, CodeGeneration, SupervisorSpec

STRATEGIES = ("one_for_one", "one_for_all", "rest_for_one")
RESTARTS = ("permanent", "transient", "temporary")
MODULES = 3


def random_tree(seed: int) -> CodeGeneration:
    """Generate a tree of supervisors, pools and workers, at most three levels deep, with root `s1`."""
    rng, numbers = random.Random(seed), itertools.count(1)
    flags: dict[str, SupervisorSpec] = {}

    def add_supervisor(depth: int, restart: str, significant: bool) -> ChildSpec:
        name = f"s{next(numbers)}"
        intensity = rng.choice((0, 1, 2, 4, 8)) if depth else 30
        auto_shutdown = rng.choice(("never", "any_significant", "all_significant")) if depth else "never"
        children = [random_child(depth + 1, auto_shutdown != "never") for _ in range(rng.randint(2, 5))]
        flags[name] = SupervisorSpec(rng.choice(STRATEGIES), intensity, auto_shutdown, tuple(children))
        return ChildSpec(name, restart, significant)

    def random_child(depth: int, may_be_significant: bool) -> ChildSpec:
        restart = rng.choice(("permanent", *RESTARTS))
        significant = may_be_significant and restart != "permanent" and rng.random() < 0.7
        kind = rng.choice(("worker", "worker", "supervisor", "pool")) if depth < 3 else "worker"
        if kind == "supervisor":
            return add_supervisor(depth, restart, significant)
        if kind == "pool":
            name = f"p{next(numbers)}"
            flags[name] = SupervisorSpec(SIMPLE, rng.choice((0, 1, 2, 8)), "never", (random_worker("member", restart),))
            return ChildSpec(name, restart, significant)
        return random_worker(f"w{next(numbers)}", restart, significant)

    def random_worker(name: str, restart: str, significant: bool = False) -> ChildSpec:
        return ChildSpec(name, restart, significant, rng.randrange(MODULES))

    add_supervisor(0, "permanent", False)
    return CodeGeneration((1,) * MODULES, flags)
