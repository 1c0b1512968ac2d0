"""Burst buffers between clients, the core and a site's script: `directives` that jobs ask with, `calls` of the script's
functions and what they answer, and what is `shown`."""
