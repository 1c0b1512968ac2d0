"""Site programs that the controller runs: PrologSlurmctld, EpilogSlurmctld, mail and triggers.

Start with `prolog_epilog`, which manages the table of programs to run. `results` handles their completion.

May import only `flurm.core` and `flurm.util`.
"""
