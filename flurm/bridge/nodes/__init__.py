"""Messages between the controller and node daemons.

Start with `launch` (starting jobs), `control_messages` (terminating and signalling them) and `reports` (registrations
and completions from nodes).
"""
