"""Chaos tests (`make chaos`): a thousand holders on real servers that are killed, paused and
partitioned.

In the long runs, two in five clients pay with units. The bounds on the failover time need an idle
machine, so CI passes `--untimed` and checks them in virtual time.
"""
