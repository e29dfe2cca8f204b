"""The invariants of logs, producer states, partitions and coordinators.

A check raises AssertionError. It does no I/O and changes nothing, so it cannot shift a simulation
or use up an injected fault. ``hooks.py`` says when the checks run.
"""
