"""Runs the examples of the actor runtime's manual pages in order, in one namespace per page."""

from pathlib import Path


def test_documentation_examples_run(capsys):
    text = (Path(__file__).parents[3] / "docs" / "internals" / "actor-runtime.md").read_text()
    examples = [part.split("```")[0] for part in text.split("```python\n")[1:]]
    namespace = {"__name__": "example"}
    for example in examples:
        exec(compile(example, "docs/internals/actor-runtime.md", "exec"), namespace)
    printed = capsys.readouterr().out
    assert len(examples) == 5
    assert "counter is down: ValueError: unknown request" in printed
    assert "walked through" in printed


def test_pykka_example_runs():
    text = (Path(__file__).parents[3] / "docs" / "internals" / "pykka.md").read_text()
    (example,) = [part.split("```")[0] for part in text.split("```python\n")[1:]]
    exec(compile(example, "docs/internals/pykka.md", "exec"), {"__name__": "example"})
