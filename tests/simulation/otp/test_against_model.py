"""Compares random trees, failures, requests and upgrades on the simulator with a reference model.

FLURM_MODEL_RUNS sets the number of runs (10,000 take about twenty minutes). A failure prints the simulation seed, the
steps that led to it and how to replay them.
"""

import itertools
import logging
import os
import random
from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest
import structlog
from hypothesis import HealthCheck, note, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, precondition, rule

from flurm.otp import Child, NoProcess, Refused, debug
from flurm.otp.runtime.sim import Simulation
from flurm.otp.upgrade import UpgradeError
from tests.support.otp.generated_package import PACKAGE, GeneratedPackage, make_env, start_reference
from tests.support.otp.random_trees import MODULES, RESTARTS, STRATEGIES, random_tree
from tests.support.otp.supervision_model import SIMPLE, ChildSpec, CodeGeneration, SupervisionModel, SupervisorSpec
from tests.thorough import THOROUGH

RUNS = int(os.environ.get("FLURM_MODEL_RUNS", "50" if THOROUGH else "5"))  # `make otp` runs 10,000.
DEADLINE_S = 5.0


def to_child(spec: ChildSpec) -> Child:
    return Child(spec.name, start_reference(spec), restart=spec.restart, significant=spec.significant)


def mutate_spec(flags: SupervisorSpec, rng: random.Random, new_name: str) -> SupervisorSpec:
    """Return a supervisor specification with random changes to strategy, intensity and children."""
    intensity = rng.randint(0, 4)

    def mutate_child(spec: ChildSpec) -> ChildSpec:
        code = rng.randrange(MODULES) if spec.code is not None else None
        restart = rng.choice(RESTARTS)
        return replace(spec, code=code, restart=restart, significant=spec.significant and restart != "permanent")

    if flags.strategy == SIMPLE:
        return replace(flags, intensity=intensity, children=(mutate_child(flags.children[0]),))
    children = [mutate_child(spec) if rng.random() < 0.3 else spec for spec in flags.children]
    rng.shuffle(children)
    if rng.random() < 0.5:
        children.append(ChildSpec(new_name, code=rng.randrange(MODULES)))
    if children and rng.random() < 0.5:
        children.pop(rng.randrange(len(children)))
    return replace(flags, strategy=rng.choice(STRATEGIES), intensity=intensity, children=tuple(children))


class TreeAgainstModel(RuleBasedStateMachine):
    """A state machine that applies one event at a time and compares the settled tree with the model."""

    @initialize(shape=st.integers(0, 2**32 - 1), seed=st.integers(0, 2**32 - 1))
    def start_tree(self, shape: int, seed: int) -> None:
        code = random_tree(shape)
        note(f"tree {shape}, simulation seed {seed}")
        self.generated = GeneratedPackage(code)
        self.model = SupervisionModel("s1", code)
        self.previous_code: CodeGeneration | None = None
        self.system = Simulation(make_env(), seed)
        self.system.env["ignores"] = self.model.ignores
        self.upgrader = self.generated.upgrader(self.system)
        self.names, self.numbers = itertools.count(1), itertools.count(2)
        self.system.start(start_reference(ChildSpec("s1")), "s1")
        self.assert_matches_model()

    def assert_matches_model(self) -> None:
        self.system.until(lambda: self.system.scheduler.now_s >= self.model.now_s)
        self.system.settle()
        model, system = self.model, self.system
        assert system.scheduler.now_s == model.now_s
        shape = model.shape()
        running = {name: [(child, pid is not None) for child, pid, _ in system.which_children(name)] for name in shape}
        assert running == shape
        alive = {node.spec.name for node in model.walk(model.root) if node.up}
        assert {process.name for process in system.processes()} == alive
        assert not any(process.suspended for process in system.processes())
        self.assert_code_versions()
        assert system.env["inits"] == model.inits
        assert system.env["fails"] == model.fails
        ends, system.env["ends"] = system.env["ends"], []
        expected, model.ends = model.ends, []
        in_order, model.in_order = model.in_order, True
        assert ends == expected if in_order else sorted(ends) == sorted(expected)

    def assert_code_versions(self) -> None:
        """Assert that every worker has the expected code version and state migration history."""
        for node in self.model.workers():
            process = self.system.find(node.spec.name)
            vsn = self.model.code.versions[node.runs]
            assert process.module.module_name() == f"{PACKAGE}.w{node.runs}:Worker"
            assert process.module.vsn == vsn
            path = process.module.path(process.state)
            assert path == node.path if node.path is not None else path[-1] == vsn, node.spec.name

    def draw_process(self, data: Any, *, supervisors: bool = False) -> str | None:
        """Draw the name of a running process (or supervisor), or return None if there is none."""
        up = [node for node in self.model.walk(self.model.root) if node.up]
        names = [node.spec.name for node in up if node.flags is not None or not supervisors]
        return data.draw(st.sampled_from(names)) if names else None

    @precondition(lambda self: self.model.root.up)
    @rule(data=st.data(), reason=st.sampled_from(("normal", "shutdown", "abnormal", "killed")))
    def exit_process(self, data: Any, reason: str) -> None:
        name = self.draw_process(data)
        pid = self.system.whereis(name)
        if reason == "killed":
            self.system.kill(name)
        elif name in self.model.shape():
            debug.terminate(self.system, name, reason)
        else:
            self.system.cast(pid, reason)
        self.system.settle()
        self.model.exit(name, reason)
        self.assert_matches_model()

    @precondition(lambda self: self.model.root.up)
    @rule(data=st.data(), times=st.integers(1, 9), seconds=st.sampled_from((0.0, 0.6, 1.5, 3.0)))
    def crash_repeatedly(self, data: Any, times: int, seconds: float) -> None:
        name = self.draw_process(data)
        for _ in range(times):
            if self.model.find(name) is None:
                return
            self.system.crash(name)
            self.system.settle()
            self.model.exit(name, "abnormal")
            self.assert_matches_model()
            self.advance_time(seconds)

    @precondition(lambda self: self.model.root.up)
    @rule(data=st.data(), times=st.integers(1, 6))
    def make_inits_fail(self, data: Any, times: int) -> None:
        name = self.draw_process(data)
        if name not in self.model.shape():
            self.model.fails[name] = self.system.env["fails"][name] = times

    @precondition(lambda self: self.model.root.up)
    @rule(data=st.data())
    def toggle_init_ignore(self, data: Any) -> None:
        name = self.draw_process(data)
        if name not in self.model.shape():
            self.model.ignores ^= {name}

    @rule(seconds=st.sampled_from((1.0, 6.0)))
    def advance_time(self, seconds: float) -> None:
        self.system.sleep(seconds)
        self.model.now_s += seconds
        self.assert_matches_model()

    @precondition(lambda self: self.model.root.up)
    @rule(data=st.data(), restart=st.sampled_from(RESTARTS), fails=st.booleans(), significant=st.booleans())
    def add_child(self, data: Any, restart: str, fails: bool, significant: bool) -> None:
        sup = self.draw_process(data, supervisors=True)
        name = f"n{next(self.names)}"
        parent = self.model.find(sup)
        assert parent is not None
        code = data.draw(st.integers(0, MODULES - 1))
        if parent.simple:
            template = parent.flags.children[0]
            restart, significant, code = template.restart, False, template.code
        spec = ChildSpec(name, restart, significant and restart != "permanent", code)
        if fails:
            self.model.fails[name] = self.system.env["fails"][name] = 1
        child = ({}, name) if parent.simple else (to_child(spec),)
        assert self.try_request("start_child", sup, *child) == self.model.start_child(sup, spec)
        self.assert_matches_model()

    @precondition(lambda self: self.model.root.up)
    @rule(data=st.data(), method=st.sampled_from(("terminate_child", "restart_child", "delete_child")))
    def manage_child(self, data: Any, method: str) -> None:
        sup = self.draw_process(data, supervisors=True)
        parent = self.model.find(sup)
        assert parent is not None
        names = [node.spec.name for node in parent.nodes]
        name = data.draw(st.sampled_from([*names, "nobody"]))
        if parent.simple:
            if name == "nobody" or method != "terminate_child":
                assert self.try_request(method, sup, name) == "simple_one_for_one"
                return
            result = self.try_request(method, sup, self.system.whereis(name))
        else:
            result = self.try_request(method, sup, name)
        assert result == getattr(self.model, method)(sup, name)
        self.assert_matches_model()

    def draw_next_generation(self, data: Any, trees: bool = True) -> CodeGeneration:
        """Draw code with new versions of some workers and, if `trees`, of some supervisor specifications."""
        code, rng = self.model.code, random.Random(data.draw(st.integers(0, 2**32 - 1)))
        updated = rng.sample(range(MODULES), rng.randint(0 if trees else 1, MODULES))
        versions = tuple(next(self.numbers) if module in updated else vsn for module, vsn in enumerate(code.versions))
        names = rng.sample(sorted(code.flags), min(len(code.flags), rng.randint(0, 3))) if trees else []
        flags = {name: mutate_spec(code.flags[name], rng, f"u{next(self.names)}") for name in names}
        return CodeGeneration(versions, {**code.flags, **flags})

    def draw_code_change(self, data: Any) -> tuple[CodeGeneration, Callable[[], Any]]:
        """Draw an upgrade or a rollback, and return the target code and a function that applies it."""
        if self.previous_code is not None and data.draw(st.booleans()):
            return self.previous_code, self.upgrader.rollback
        code = self.draw_next_generation(data)
        release_dir = self.generated.release(str(next(self.numbers)), code)
        return code, lambda: self.upgrader.upgrade(release_dir)

    def upgrade_model(self, code: CodeGeneration) -> None:
        """Apply a completed upgrade or rollback to the model."""
        is_rollback = code is self.previous_code
        self.previous_code = None if is_rollback else self.model.code
        self.model.upgrade(code)

    def affected_workers(self, code: CodeGeneration) -> list[str]:
        """Return the workers whose `code_change` runs on a switch to `code`."""
        changed = code.changed_modules(self.model.code)
        return [node.spec.name for node in self.model.workers() if f"w{node.runs}" in changed]

    @precondition(lambda self: self.model.root.up)
    @rule(data=st.data())
    def change_code(self, data: Any) -> None:
        code, apply_change = self.draw_code_change(data)
        callee = self.draw_process(data)
        pid, replies = self.system.whereis(callee), []
        if callee not in self.model.shape():
            self.system.beside(lambda: replies.append(self.system.call(pid, "path")))
        before = [node.path for node in self.model.workers() if node.spec.name == callee]
        apply_change()
        self.upgrade_model(code)
        self.assert_matches_model()
        after = [node.path for node in self.model.workers() if node.spec.name == callee]
        assert None in before or replies in (before, after)

    @precondition(lambda self: self.model.root.up)
    @rule(data=st.data(), kills=st.booleans(), raises=st.booleans())
    def exit_process_during_upgrade(self, data: Any, kills: bool, raises: bool) -> None:
        code, apply_change = self.draw_code_change(data)
        workers = self.affected_workers(code)
        if not workers:
            return
        migrating, victim = data.draw(st.sampled_from(workers)), self.draw_process(data)
        changed = {name for name, flags in code.flags.items() if flags != self.model.code.flags[name]}
        # A parent that the upgrade does not suspend reacts at once, and may stop the victim's siblings.
        may_stop_supervisor = victim in self.model.shape() or (
            changed and self.model.find(victim).parent.spec.name not in changed
        )

        def during_code_change() -> None:
            with pytest.raises(UpgradeError, match="another upgrade is in progress"):
                self.upgrader.rollback()
            self.system.kill(victim) if kills else self.system.crash(victim)
            for _ in range(10):
                self.system.scheduler.maybe_preempt()
            if raises:
                raise ValueError("no")

        self.system.env["interludes"][migrating] = during_code_change
        if raises and not (kills and victim == migrating):
            with pytest.raises(UpgradeError, match=f"code_change of {migrating} failed: .*no"):
                apply_change()
            self.model.in_order = False  # An already migrated supervisor stops its children in the new order.
        else:
            apply_change()
            self.upgrade_model(code)
            # A supervisor that exits before its migration stops its children in the old order.
            self.model.in_order = not may_stop_supervisor
        self.model.exit(victim, "killed" if kills else "abnormal")
        self.assert_matches_model()

    @precondition(lambda self: self.model.root.up)
    @rule(data=st.data(), fails=st.integers(0, 3))
    def restart_during_upgrade(self, data: Any, fails: int) -> None:
        code = self.draw_next_generation(data, trees=False)
        release_dir = self.generated.release(str(next(self.numbers)), code)
        victim = self.draw_process(data)
        model, env = self.model, self.system.env
        if victim not in model.shape():
            env["slow"][victim] = model.slow[victim] = 1.0
            env["fails"][victim] = model.fails[victim] = fails
        self.system.crash(victim)
        self.upgrader.upgrade(release_dir)
        model.upgrading = True
        model.exit(victim, "abnormal")
        model.upgrading = False
        self.upgrade_model(code)
        self.assert_matches_model()
        env["slow"].clear(), model.slow.clear()

    @precondition(lambda self: self.model.root.up)
    @rule(data=st.data(), blocked=st.booleans())
    def time_out_upgrade(self, data: Any, blocked: bool) -> None:
        """Check that an upgrade fails if a worker stays busy or hangs in `code_change`."""
        code, apply_change = self.draw_code_change(data)
        workers = self.affected_workers(code)
        if not workers:
            return
        slow_worker = data.draw(st.sampled_from(workers))
        if blocked:
            self.system.env["interludes"][slow_worker] = lambda: self.system.sleep(2 * DEADLINE_S)
            message = f"code_change of {slow_worker} timed out"
        else:
            self.system.cast(slow_worker, 2 * DEADLINE_S)
            self.system.settle()
            message = f"{slow_worker} could not be suspended for the upgrade"
        with pytest.raises(UpgradeError, match=message):
            apply_change()
        if blocked:
            self.model.now_s += DEADLINE_S
            self.model.exit(slow_worker, "killed")
        else:
            self.model.now_s += 2 * DEADLINE_S
        self.assert_matches_model()

    @precondition(lambda self: self.model.root.up)
    @rule(data=st.data())
    def reject_unloadable_code(self, data: Any) -> None:
        code = self.draw_next_generation(data)
        loaded = sorted(f"w{node.runs}" for node in self.model.workers())
        if not loaded:
            return
        release_dir = self.generated.release(str(next(self.numbers)), code, broken=data.draw(st.sampled_from(loaded)))
        with pytest.raises(UpgradeError, match="this is no code"):
            self.upgrader.upgrade(release_dir)
        self.assert_matches_model()

    @precondition(lambda self: self.model.root.up)
    @rule(data=st.data(), strategy=st.sampled_from(STRATEGIES))
    def reject_incompatible_strategy(self, data: Any, strategy: str) -> None:
        code, pools = (
            self.draw_next_generation(data),
            [node.spec.name for node in self.model.walk(self.model.root) if node.up and node.simple],
        )
        if not pools:
            return
        pool = data.draw(st.sampled_from(pools))
        flags = {**code.flags, pool: replace(code.flags[pool], strategy=strategy)}
        release_dir = self.generated.release(str(next(self.numbers)), CodeGeneration(code.versions, flags))
        with pytest.raises(UpgradeError, match="bad_strategy"):
            self.upgrader.upgrade(release_dir)
        self.assert_matches_model()

    @precondition(lambda self: self.previous_code is None)
    @rule()
    def reject_rollback_without_upgrade(self) -> None:
        with pytest.raises(UpgradeError, match="no release before"):
            self.upgrader.rollback()

    def try_request(self, method: str, *args: Any) -> str:
        """Call the named method of the system, and return "ok" or the failure reason."""
        try:
            getattr(self.system, method)(*args)
        except Refused as error:
            reason = error.reason[0] if isinstance(error.reason, tuple) else error.reason
            # "shutdown" comes from a supervisor that could not start its children.
            return "failed" if reason == "shutdown" else str(reason)
        except NoProcess:
            return "noproc"
        return "ok"

    def teardown(self) -> None:
        if hasattr(self, "system"):
            self.system.stop()
            assert self.system.processes() == []
            self.generated.close()


@pytest.fixture(autouse=True)
def silence_logs():
    saved_config = structlog.get_config()
    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(logging.CRITICAL))
    yield
    structlog.configure(**saved_config)


TestTreeAgainstModel = TreeAgainstModel.TestCase
TestTreeAgainstModel.settings = settings(
    max_examples=RUNS,
    stateful_step_count=20,
    deadline=None,
    print_blob=True,
    suppress_health_check=list(HealthCheck),
)
TestTreeAgainstModel.pytestmark = [pytest.mark.timeout(120 + 3 * RUNS)]
