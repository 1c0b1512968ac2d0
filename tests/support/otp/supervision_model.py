"""A reference model that predicts the settled supervision tree after one failure, request or upgrade.

The model is plain recursion over lists, without processes, mailboxes or signals, and shares no code with
`flurm.otp.supervision`.

`inits` lists the expected `init` calls in order. `ends` lists the expected `terminate` calls, also in order unless
processes stop concurrently (`in_order` is false). `code` is the generation that newly started processes run. Each
running worker records the code versions that it has passed through (`path`), and each supervisor its current
specification.
"""

from dataclasses import dataclass, field, replace

NORMAL_REASONS = ("normal", "shutdown")


PERIOD_S = 5.0
SIMPLE = "simple_one_for_one"


@dataclass(frozen=True)
class ChildSpec:
    """A child specification. `code` is the number of a worker's module, None for a supervisor."""

    name: str
    restart: str = "permanent"
    significant: bool = False
    code: int | None = None


@dataclass(frozen=True)
class SupervisorSpec:
    """A supervisor specification. For simple_one_for_one, the only child is the template."""

    strategy: str
    intensity: int
    auto_shutdown: str
    children: tuple[ChildSpec, ...]


@dataclass(frozen=True)
class CodeGeneration:
    """A generation of code: the version of each worker module, and the specification of each supervisor."""

    versions: tuple[int, ...]
    flags: dict[str, SupervisorSpec]

    def changed_modules(self, other: CodeGeneration) -> set[str]:
        """Return the names of the modules that differ between the two generations."""
        workers = {f"w{number}" for number, vsn in enumerate(self.versions) if vsn != other.versions[number]}
        return workers | {module_of(ChildSpec(name)) for name in self.flags if self.flags[name] != other.flags[name]}


def module_of(spec: ChildSpec) -> str:
    """Return the name of the module that defines a child."""
    return f"w{spec.code}" if spec.code is not None else f"t{int(spec.name[1:]) % 2}"


@dataclass(eq=False)
class TreeNode:
    """A worker or supervisor in the model's tree.

    A running supervisor has `nodes` and `flags`. For a worker, `runs` is its module number and `path` the versions that
    it has passed through, or None if it is unknown whether it started before or after an upgrade.
    """

    spec: ChildSpec
    parent: TreeNode | None
    up: bool = False
    restarting: bool = False
    nodes: list[TreeNode] = field(default_factory=list)
    restarts_s: list[float] = field(default_factory=list)
    flags: SupervisorSpec | None = None
    runs: int | None = None
    path: tuple[int, ...] | None = ()

    @property
    def simple(self) -> bool:
        """Whether this is a simple_one_for_one supervisor."""
        return self.flags is not None and self.flags.strategy == SIMPLE


class SupervisionModel:
    """The expected state of the supervision tree under `root`.

    `fails[name]` is the number of upcoming inits that fail, `slow[name]` is the duration of an init in seconds, and
    `ignores` holds the workers whose init returns `Ignore`. While `upgrading` is set, the code version of a starting
    worker is unknown.
    """

    def __init__(self, root: str, code: CodeGeneration) -> None:
        self.code = code
        self.upgrading = False
        self.slow: dict[str, float] = {}
        self.fails: dict[str, int] = {}
        self.ignores: set[str] = set()
        self.inits: list[str] = []
        self.ends: list[str] = []
        self.in_order = True
        self.now_s = 0.0
        self.retries: list[TreeNode] = []
        self.root = TreeNode(ChildSpec(root), None)
        assert self.start(self.root)

    def find(self, name: str) -> TreeNode | None:
        """Return the running node with this name, or None."""
        return next((node for node in self.walk(self.root) if node.up and node.spec.name == name), None)

    def walk(self, node: TreeNode) -> list[TreeNode]:
        """Return `node` and all its descendants, parents first."""
        return [node, *(descendant for child in node.nodes for descendant in self.walk(child))]

    def shape(self) -> dict[str, list[tuple[str, bool]]]:
        """Return the (name, is running) pairs of the children of each running supervisor."""
        return {
            node.spec.name: [(child.spec.name, child.up) for child in node.nodes]
            for node in self.walk(self.root)
            if node.up and node.flags is not None
        }

    def workers(self) -> list[TreeNode]:
        """Return the running workers."""
        return [node for node in self.walk(self.root) if node.up and node.flags is None]

    def start(self, node: TreeNode) -> bool:
        """Start a node and return whether that succeeded. An ignored start succeeds but leaves it down."""
        name = node.spec.name
        node.restarting = False
        if node.spec.code is not None:
            self.inits.append(name)
            self.now_s += self.slow.get(name, 0.0)
            if self.fails.get(name, 0) > 0:
                self.fails[name] -= 1
                return False
            node.up = name not in self.ignores
            node.runs = node.spec.code
            node.path = None if self.upgrading else (self.code.versions[node.runs],)
            self.drop_if_done(node)
            return True
        node.flags = self.code.flags[name]
        node.nodes = [] if node.simple else [TreeNode(spec, node) for spec in node.flags.children]
        node.restarts_s = []
        if not self.start_all(node.nodes):
            self.stop_all(node.nodes)
            node.nodes = []
            return False
        node.up = True
        return True

    def start_all(self, nodes: list[TreeNode]) -> bool:
        """Start nodes in order. At the first failure, mark that node as restarting and return False."""
        for node in list(nodes):
            if not self.start(node):
                node.restarting = True
                return False
        return True

    def drop_if_done(self, node: TreeNode) -> None:
        """Remove a temporary or dynamic child that has no process from its supervisor."""
        if node.parent is not None and not node.up and not node.restarting:
            removable = node.spec.restart == "temporary" or node.parent.simple
            if removable and node in node.parent.nodes:
                node.parent.nodes.remove(node)

    def stop(self, node: TreeNode) -> None:
        if node.simple:
            self.in_order = False
        if node.up and node.flags is None:
            self.ends.append(node.spec.name)
        self.stop_all(node.nodes)
        node.nodes, node.up, node.restarting = [], False, False
        self.drop_if_done(node)

    def stop_all(self, nodes: list[TreeNode]) -> None:
        for node in reversed(list(nodes)):
            self.stop(node)

    def exit(self, name: str, reason: str) -> None:
        """Apply the exit of a process and all resulting restarts and shutdowns."""
        node = self.find(name)
        assert node is not None
        if reason == "killed" or node.simple:
            self.in_order = False
        elif node.flags is None:
            self.ends.append(name)
        self.stop_all(node.nodes)
        node.nodes, node.up = [], False
        self.handle_exit(node, reason)
        self.settle()

    def settle(self) -> None:
        """Retry failed restarts until none is pending."""
        while self.retries:
            node = self.retries.pop(0)
            if node.restarting and node.parent is not None and node.parent.up and node in node.parent.nodes:
                self.restart(node)

    def handle_exit(self, node: TreeNode, reason: str) -> None:
        """Apply the parent's restart and auto-shutdown rules to a child that exited."""
        if node.parent is None:
            return
        restart = node.spec.restart
        if restart == "permanent" or (restart == "transient" and reason not in NORMAL_REASONS):
            self.restart(node)
            return
        parent = node.parent
        self.drop_if_done(node)
        if node.spec.significant and self.should_auto_shutdown(parent):
            self.shut_down(parent)

    def should_auto_shutdown(self, sup: TreeNode) -> bool:
        """Return whether a supervisor stops now that one of its significant children has exited."""
        assert sup.flags is not None
        if sup.flags.auto_shutdown == "any_significant":
            return True
        remaining = [node for node in sup.nodes if node.spec.significant and (node.up or node.restarting)]
        return sup.flags.auto_shutdown == "all_significant" and not remaining

    def shut_down(self, sup: TreeNode) -> None:
        """Stop a supervisor and its children, and report the exit to its parent."""
        if sup.simple:
            self.in_order = False
        self.stop_all(sup.nodes)
        sup.nodes, sup.up = [], False
        self.handle_exit(sup, "shutdown")

    def restart(self, node: TreeNode) -> None:
        """Restart a child by its supervisor's strategy, or stop the supervisor if intensity is exceeded."""
        sup = node.parent
        assert sup is not None and sup.flags is not None
        sup.restarts_s = [restart_s for restart_s in sup.restarts_s if restart_s >= self.now_s - PERIOD_S] + [
            self.now_s
        ]
        if len(sup.restarts_s) > sup.flags.intensity:
            node.restarting = False
            self.shut_down(sup)
            return
        position = sup.nodes.index(node)
        group = {"one_for_all": sup.nodes, "rest_for_one": sup.nodes[position:]}.get(sup.flags.strategy, [node])
        node.restarting = True  # Keeps the node from being removed while its group stops.
        others = [other for other in group if other is not node]
        self.stop_all(others)
        group = [other for other in group if other in sup.nodes]
        if not self.start_all(group):
            self.retries.append(next(other for other in group if other.restarting))

    def start_child(self, sup: str, spec: ChildSpec) -> str:
        parent = self.find(sup)
        if parent is None:
            return "noproc"
        assert parent.flags is not None
        if not parent.simple and spec.significant and parent.flags.auto_shutdown == "never":
            return "bad_combination"
        node = TreeNode(spec, parent)
        parent.nodes.append(node)
        if not self.start(node):
            parent.nodes.remove(node)
            return "failed"
        return "ok"

    def find_child(self, sup: str, name: str) -> tuple[TreeNode | None, str]:
        """Return a supervisor's child and "ok", or None and the error reason."""
        parent = self.find(sup)
        if parent is None:
            return None, "noproc"
        node = next((node for node in parent.nodes if node.spec.name == name), None)
        return node, "ok" if node is not None else "not_found"

    def terminate_child(self, sup: str, name: str) -> str:
        node, result = self.find_child(sup, name)
        if node is not None:
            self.stop(node)
        return result

    def restart_child(self, sup: str, name: str) -> str:
        node, result = self.find_child(sup, name)
        if node is None:
            return result
        if node.up:
            return "running"
        return "ok" if self.start(node) else "failed"

    def delete_child(self, sup: str, name: str) -> str:
        node, result = self.find_child(sup, name)
        if node is None:
            return result
        if node.up:
            return "running"
        assert node.parent is not None
        node.parent.nodes.remove(node)
        return "ok"

    def upgrade(self, code: CodeGeneration) -> None:
        """Switch to `code` and migrate every running process whose module changed."""
        changed = code.changed_modules(self.code)
        self.code = code
        for node in self.walk(self.root):
            if not node.up:
                continue
            if node.flags is not None:
                if module_of(node.spec) in changed:
                    self.update_spec(node, code.flags[node.spec.name])
            elif node.path is not None and f"w{node.runs}" in changed:
                assert node.runs is not None
                node.path = (*node.path, code.versions[node.runs])

    def update_spec(self, sup: TreeNode, flags: SupervisorSpec) -> None:
        """Replace a running supervisor's specification without starting or stopping processes."""
        sup.flags = flags
        if sup.simple:
            for node in sup.nodes:
                restart = "temporary" if node.spec.restart == "temporary" else flags.children[0].restart
                node.spec = replace(flags.children[0], name=node.spec.name, restart=restart)
            return
        old_children = {child.spec.name: child for child in sup.nodes}
        sup.nodes = [old_children.pop(spec.name, None) or TreeNode(spec, sup) for spec in flags.children]
        for child, spec in zip(sup.nodes, flags.children, strict=True):
            child.spec = spec
        sup.nodes += old_children.values()
