"""The observer's UI: five tabs that refresh together, and a detail screen for one actor."""

import json
from collections import deque
from typing import Any, ClassVar

import click
from rich.markup import escape
from rich.text import Text
from textual.app import App, ComposeResult
from textual.binding import Binding, BindingType
from textual.containers import Grid, Vertical, VerticalScroll
from textual.screen import Screen
from textual.widgets import DataTable, Footer, Header, Sparkline, Static, TabbedContent, TabPane, Tree
from textual.widgets.tree import TreeNode

from flurm.cli.debug.top import compute_rates
from flurm.cli.debug.tree_screen import format_uptime
from flurm.client.formatting import user_name
from flurm.config import Config
from flurm.observer.job_cancel import ConfirmDialog, cancel_job
from flurm.observer.polling import ControllerSnapshot, fetch_process_details, fetch_snapshot, stop_recording
from flurm.util.terminal_text import sanitize_text
from protocol.sizes import format_size

HISTORY_LENGTH = 120
_PAGES = ("jobs", "tree", "top", "nodes", "load")
_PROCESS_COLUMNS = {"process": 25, "pid": 8, "status": 9, "mailbox": 7, "msg/s": 7, "cpu %": 5, "memory": 9}
_JOB_COLUMNS = {"job": 10, "name": 13, "user": 8, "state": 9, "partition": 9, "time": 7, "nodes or reason": 15}
_NODE_COLUMNS = {"node": 12, "state": 16, "cpus": 9, "memory_mib": 15, "jobs": 4, "reason": 16}
_COLUMNS = {"by-use": _PROCESS_COLUMNS, "all-jobs": _JOB_COLUMNS, "all-nodes": _NODE_COLUMNS}
"""Each table's columns and their widths at `BASE_WIDTH`. A wider terminal scales them."""
BASE_WIDTH = 80
_LOAD_METRICS = ("messages/s", "jobs running", "jobs pending", "mailboxes")


class ObserverApplication(App[None]):
    """A terminal application that polls a controller every `interval_s` seconds and shows its state."""

    TITLE = "FLURM observer"
    CSS = """
    TabbedContent, DataTable, Tree { height: 1fr; }
    #curves { grid-size: 2; grid-gutter: 0 2; height: 1fr; margin: 0 1; }
    Sparkline { height: 1fr; }
    .title { color: $text-muted; }
    #status { margin: 0 1 1 1; }
    """
    BINDINGS: ClassVar[list[BindingType]] = [
        ("q", "quit", "Quit"),
        ("r", "refresh_now", "Refresh"),
        ("c", "cancel_job", "Cancel job"),
        *(
            Binding(str(number), f"page('{page}')", "Pages", key_display="1-5", show=number == 1)
            for number, page in enumerate(_PAGES, 1)
        ),
    ]
    ENABLE_COMMAND_PALETTE = False

    def __init__(self, config: Config, interval_s: float = 1.0) -> None:
        """Prepare the terminal UI, which polls the controller every `interval_s` seconds once it runs."""
        super().__init__()
        self.config, self.interval_s = config, interval_s
        self.last_snapshot: ControllerSnapshot | None = None
        self.history = {name: deque([0.0], HISTORY_LENGTH) for name in _LOAD_METRICS}
        self._branches: dict[str, TreeNode[str]] = {}

    def compose(self) -> ComposeResult:
        """Create the header, tabs and footer."""
        yield Header(show_clock=True)
        with TabbedContent():
            with TabPane("Jobs", id="jobs"):
                yield DataTable(id="all-jobs", cell_padding=0, cursor_type="row")
            with TabPane("Tree", id="tree"):
                yield Tree("flurm", id="processes")
            with TabPane("Processes", id="top"):
                yield DataTable(id="by-use", cell_padding=0, cursor_type="row")
            with TabPane("Nodes", id="nodes"):
                yield DataTable(id="all-nodes", cell_padding=0, cursor_type="row")
            with TabPane("Load", id="load"):
                yield Static(id="status", markup=False)
                with Grid(id="curves"):
                    for number, name in enumerate(_LOAD_METRICS):
                        title = Static(name, classes="title", id=f"title-{number}")
                        yield Vertical(title, Sparkline([0.0], id=f"load-{number}"))
        yield Footer()

    def on_mount(self) -> None:
        """Focus the job table and start polling."""
        self.query_one("#processes", Tree).show_root = False
        self._table("all-jobs").focus()
        self.action_refresh_now()
        self.set_interval(self.interval_s, self.action_refresh_now)

    def action_page(self, page: str) -> None:
        """Switch to a tab and focus its table or tree."""
        self.set_focus(None)
        self.query_one(TabbedContent).active = page
        for widget in self.query(f"#{page} DataTable, #{page} Tree"):
            widget.focus()

    def check_action(self, action: str, parameters: tuple[object, ...]) -> bool:
        """Allow tab switching only on the main screen, and job cancellation only on the Jobs tab."""
        if action not in ("page", "cancel_job"):
            return True
        if len(self.screen_stack) > 1:
            return False
        return action == "page" or all(tabs.active == "jobs" for tabs in self.query(TabbedContent))

    def on_tabbed_content_tab_activated(self) -> None:
        """Update the footer's key bindings for the new tab."""
        self.refresh_bindings()

    def action_cancel_job(self) -> None:
        """Cancel the selected job after confirmation, even if the table has changed meanwhile."""
        selected = self._selected_key("all-jobs")
        job = (
            next((row for row in self.last_snapshot.jobs if str(row["job"]) == selected), None)
            if self.last_snapshot
            else None
        )
        if job is None:
            return

        def cancel_and_notify() -> None:
            """Cancel the selected job from a worker thread, and show the outcome as a notification."""
            self.call_from_thread(self.notify, escape(cancel_job(self.config, job["id"])))

        def on_confirm(is_confirmed: bool | None) -> None:
            """Start cancelling the job in a worker thread if the user answered yes."""
            if is_confirmed:
                self.run_worker(cancel_and_notify, thread=True, group="cancels")

        description = sanitize_text(f"{job['name']}, owned by {user_name(job['user'])}")[:200]
        self.push_screen(ConfirmDialog(f"Cancel job {job['id'][:100]} ({description})?"), on_confirm)

    def action_refresh_now(self) -> None:
        """Poll the controller in a background thread, then update the display."""
        self.run_worker(self._poll, thread=True, exclusive=True)

    def _poll(self) -> None:
        """Fetch the controller's state in a worker thread, and pass it to the UI thread for display."""
        snapshot = fetch_snapshot(self.config)
        self.call_from_thread(self.show, snapshot)

    def show(self, snapshot: ControllerSnapshot) -> None:
        """Update all tabs from a snapshot, or show its error in the header."""
        if snapshot.error:
            self.sub_title = f"cannot query the controller: {snapshot.error}"
            return
        previous = self.last_snapshot or snapshot
        rows = compute_rates(previous.processes, snapshot.processes, max(snapshot.at_s - previous.at_s, 0.001))
        self.last_snapshot = snapshot
        self.sub_title = f"{snapshot.status['cluster']}: {snapshot.status['status']}"
        self._show_tree(snapshot, rows)
        ranked = sorted(rows.values(), key=lambda row: (row["messages"], row["handled"]), reverse=True)
        names = {row["pid"]: {"process": row["name"] or row["id"]} for row in _flatten_tree(snapshot.tree)}
        self._fill_table("by-use", {row["pid"]: _process_cells(row | names.get(row["pid"], {})) for row in ranked})
        self._fill_table("all-jobs", {str(row["job"]): _job_cells(row) for row in snapshot.jobs})
        self._fill_table("all-nodes", {row["node"]: [row[name] for name in _NODE_COLUMNS] for row in snapshot.nodes})
        self._show_load(snapshot, previous, sum(row["mailbox"] for row in rows.values()))

    def _show_tree(self, snapshot: ControllerSnapshot, rows: dict[str, dict[str, Any]]) -> None:
        """Update the supervision tree widget, rebuilding it only if its actors have changed.

        `rows` holds each actor's statistics by process ID.
        """
        tree = self.query_one("#processes", Tree)
        pids = _pids(snapshot.tree)
        if pids != list(self._branches):
            selected = tree.cursor_node.data if tree.cursor_node is not None else None
            tree.clear()
            self._branches = {}
            for root in snapshot.tree:
                self._add_subtree(tree.root, root)
            tree.root.expand_all()
            if selected in self._branches:
                tree.move_cursor(self._branches[selected])
        for row in _flatten_tree(snapshot.tree):
            self._branches[row["pid"]].set_label(_tree_label(row, rows.get(row["pid"], {})))

    def _add_subtree(self, parent: TreeNode[str], row: dict[str, Any]) -> None:
        """Add an actor and its descendants to the supervision tree widget, skipping any without a PID."""
        if row["pid"] is None:
            return
        branch = parent.add(row["id"], data=row["pid"]) if row["children"] else parent.add_leaf(row["id"], row["pid"])
        self._branches[row["pid"]] = branch
        for child in row["children"]:
            self._add_subtree(branch, child)

    def _show_load(self, snapshot: ControllerSnapshot, previous: ControllerSnapshot, mailboxes: int) -> None:
        """Update the sparklines and status text of the Load tab."""
        seconds = max(snapshot.at_s - previous.at_s, 0.001)
        values = (
            (snapshot.handled - previous.handled) / seconds,
            float(snapshot.counts["running"]),
            float(snapshot.counts["pending"]),
            float(mailboxes),
        )
        for number, (name, sample) in enumerate(zip(_LOAD_METRICS, values, strict=True)):
            self.history[name].append(max(sample, 0.0))
            self.query_one(f"#load-{number}", Sparkline).data = list(self.history[name])
            self.query_one(f"#title-{number}", Static).update(f"{name}: {sample:.0f}")
        lines = [f"{key:<12} {value}" for key, value in snapshot.status.items()]
        scheduler = snapshot.scheduler
        lines.append(
            f"{'scheduler':<12} {scheduler['plugin']}, {scheduler['cycles']} cycles, last {scheduler['last_us']} µs"
        )
        self.query_one("#status", Static).update("\n".join(lines))

    def _table(self, name: str) -> DataTable[Any]:
        """Return the table widget whose ID is `name`, such as "all-jobs"."""
        return self.query_one(f"#{name}", DataTable)

    def _selected_key(self, name: str) -> str | None:
        """Return the key of the row under a table's cursor, or None if there is none."""
        table = self._table(name)
        return table.ordered_rows[table.cursor_row].key.value if table.cursor_row < table.row_count else None

    def _fill_table(self, name: str, rows: dict[str, list[Any]]) -> None:
        """Replace a table's rows, keeping the cursor on the same row if it still exists."""
        table, selected = self._table(name), self._selected_key(name)
        index, offset = list(rows).index(selected) if selected in rows else table.cursor_row, table.scroll_offset
        widths = [width * max(self.size.width, BASE_WIDTH) // BASE_WIDTH for width in _COLUMNS[name].values()]
        table.clear(columns=True)
        for title, width in zip(_COLUMNS[name], widths, strict=True):
            table.add_column(title, width=width + 1)
        for key, values in rows.items():
            table.add_row(*map(_text_cell, values, widths), key=key)
        table.move_cursor(row=min(index, max(len(rows) - 1, 0)), scroll=False)
        table.scroll_to(offset.x, offset.y, animate=False)

    def on_tree_node_selected(self, event: Tree.NodeSelected[str]) -> None:
        """Open the detail screen of the process selected in the tree."""
        if event.node.data:
            self.push_screen(ProcessScreen(self.config, event.node.data))

    def on_data_table_row_selected(self, event: DataTable.RowSelected) -> None:
        """Open the detail screen of the process selected in the process table."""
        if event.data_table.id == "by-use":
            self.push_screen(ProcessScreen(self.config, str(event.row_key.value)))


class ProcessScreen(Screen[None]):
    """A screen that shows one actor's state, mailbox, links, module and recent messages."""

    BINDINGS: ClassVar[list[BindingType]] = [("escape", "app.pop_screen", "Back"), ("r", "refresh_now", "Refresh")]

    def __init__(self, config: Config, pid: str) -> None:
        """Prepare the observer's detail screen for the controller's actor with process ID `pid`."""
        super().__init__()
        self.config, self.pid = config, pid

    def compose(self) -> ComposeResult:
        """Create the scrollable detail view."""
        yield Header()
        with VerticalScroll():
            yield Static(id="page")
        yield Footer()

    def on_mount(self) -> None:
        """Start polling the process once a second."""
        self.action_refresh_now()
        self.set_interval(1.0, self.action_refresh_now)

    def action_refresh_now(self) -> None:
        """Refresh the process details in a background thread."""
        self.run_worker(self._poll, thread=True, exclusive=True)

    def on_unmount(self) -> None:
        """Stop recording the process's messages."""
        stop_recording(self.config, self.pid)

    def _poll(self) -> None:
        """Fetch the actor's details in a worker thread, and display them or the error."""
        try:
            page = format_process_details(fetch_process_details(self.config, self.pid))
        except click.ClickException as error:
            page = Text(f"{self.pid}: {error}")
        self.app.call_from_thread(self._show, page)

    def _show(self, page: Text) -> None:
        """Replace the text of the actor's detail screen."""
        self.query_one("#page", Static).update(page)


def format_process_details(details: dict[str, Any]) -> Text:
    """Format an actor's properties, one per line, followed by its state and recent messages."""
    text = Text()
    for key, value in details.items():
        if key in ("state", "last_messages"):
            continue
        rendered = (
            ", ".join(map(str, value)) if isinstance(value, list) else format_size(value) if key == "memory" else value
        )
        text.append(f"  {key:<14}", "bold").append(f"{rendered}\n")
    text.append("\n  state\n", "bold").append(json.dumps(details["state"], indent=2)[:20_000] + "\n")
    text.append("\n  last messages\n", "bold")
    text.append("\n".join(details["last_messages"]) or "  none since this page was opened")
    return text


def _pids(rows: list[dict[str, Any]]) -> list[str]:
    """Return the actor process IDs of a supervision tree in pre-order."""
    return [row["pid"] for row in _flatten_tree(rows)]


def _flatten_tree(rows: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Return the processes of a supervision tree in pre-order."""
    return [process for row in rows if row["pid"] is not None for process in (row, *_flatten_tree(row["children"]))]


def _tree_label(row: dict[str, Any], usage: dict[str, Any]) -> Text:
    """Build an actor's label in the supervision tree, with mailbox, rate and memory from `usage`."""
    name = row["name"] or row["id"]
    label = Text(f"{name} ", "bold" if row["children"] else "")
    label.append(row["pid"], "dim")
    if row["strategy"]:
        label.append(f"  {row['strategy']}", "cyan")
    if row["status"] != "running":
        label.append(f"  {row['status']}", "red")
    if row["restarts"]:
        label.append(f"  restarts {row['restarts']}", "yellow")
    if usage and row["kind"] == "worker":
        label.append(f"  mailbox {usage['mailbox']}  {usage['messages']:.0f}/s  {format_size(usage['memory'])}", "dim")
    return label


def _process_cells(row: dict[str, Any]) -> list[Any]:
    """Return an actor's name, ID, status, mailbox, message rate, CPU and memory as table cells."""
    values = (row["mailbox"], f"{row['messages']:.1f}", f"{row['cpu']:.1f}", format_size(row["memory"]))
    return [row["process"], row["pid"], row["status"], *values]


def _job_cells(row: dict[str, Any]) -> list[Any]:
    """Return a job's ID, name, user, state, partition, time and nodes or reason as table cells."""
    user, nodes_or_reason = user_name(row["user"]), row["reason"] if row["state"] == "PENDING" else row["nodes"]
    return [row["id"], row["name"], user, row["state"], row["partition"], format_uptime(row["time_s"]), nodes_or_reason]


def _text_cell(value: Any, width: int = BASE_WIDTH) -> Text:
    """Return a sanitized, truncated table cell in which user-supplied text is not parsed as markup."""
    text = Text("" if value is None else sanitize_text(str(value)), no_wrap=True)
    text.truncate(width, overflow="ellipsis")
    return text
