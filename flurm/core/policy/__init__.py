"""The terms on which jobs run: what they cost, which limits hold, their priorities, whose place they may take."""
