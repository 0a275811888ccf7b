"""What the Python scripts of bench/lab share. Put bench/lab on PYTHONPATH to import it.

processes  starts and ends programs, and gives a run its scratch directory
nodes      runs KVCA nodes, alone or as a cluster
checks     runs a list of checks, writes their table, and reads the admin API

A script keeps only what is its own: its engines, its traffic and its checks.
"""
