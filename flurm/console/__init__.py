"""The administrator's console, which evaluates Python expressions in the running controller.

Start with `calls.py`, which defines what an expression can call. `source.py` compiles Python or Erlang-style input,
`evaluate.py` runs it under a time limit, and `formatting.py` renders the result. The console is served only on the
control socket. `flurm eval` and `flurm remote_console` send source, and all other commands send the typed requests of
`protocol.admin_requests`, each of which one call serves.

This package may import `flurm.rest`, `actors` and the layers below them, but not the clients, web UI or supervisors.
"""
