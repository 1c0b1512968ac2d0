"""Builders, fakes, fixtures and harnesses that tests share, with one subpackage per subject.

Anything that two test modules need belongs here, because no module may import a test module. Start with
`core/world.py` for the state machine, `controller/in_process.py` for a controller and `slurm/sandbox.py` for Slurm.
"""
