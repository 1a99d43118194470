"""Tests of the I/O layer, with real sockets, files, processes and signals."""
