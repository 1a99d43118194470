"""A fuzzer that feeds random and corrupted byte streams to the parser and to a complete node.

Run `python -m fuzz --streams 100000 --seed 1`. A failure prints the command that reproduces it.
"""
