"""The runtimes: a thread per process (`threads`), a shared thread (`dispatcher`) and virtual time (`sim`)."""
